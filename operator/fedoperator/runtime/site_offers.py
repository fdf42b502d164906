"""Offers workloads of `fedtrain run --listen` to sites, and reads the sites' progress.

`fedtrain run` writes an offer, which describes the work for the site, into the workload's folder.
The gateway writes the site's progress into the workload's folder, too. The offer and the progress
stay on disk when `fedtrain run` ends, so the next `fedtrain run` continues with the site's work.
"""

import json
from collections.abc import Iterator
from datetime import datetime

from fedoperator.api.training import TrainingSpec
from fedoperator.common.files import write_atomic
from fedoperator.resources import job_status
from fedoperator.resources.site_protocol import InvalidOffer, Offer, Progress
from fedoperator.rounds.observed import WorkloadStatus
from fedoperator.rounds.workloads import Workload
from fedoperator.runtime.gateway_process import GatewayAddress
from fedoperator.runtime.run_directory import RunDir

OFFER_FILE = "offer.json"
STATE_FILE = "state.json"


def write_offer(child: WorkloadStatus, workload: Workload, run_dir: RunDir) -> None:
    """Offer a workload to the site of its participant."""
    offer = Offer.from_workload(workload)
    document = {
        "id": offer.id,
        "site": workload.site,
        "uid": child.uid,
        "createdAt": child.created_at.isoformat(),
        "offer": offer.to_document(),
    }
    run_dir.remove_workload(child.name)
    directory = run_dir.children / child.name
    directory.mkdir()
    write_atomic(directory / OFFER_FILE, json.dumps(document) + "\n")


def read_status(name: str, run_dir: RunDir) -> WorkloadStatus | None:
    """The state of the workload `name` at its site. Returns None if the workload has no offer, or
    an offer that this version of fedtrain cannot read."""
    try:
        document = json.loads((run_dir.children / name / OFFER_FILE).read_text())
        offer = Offer.from_document(document["offer"])
        created_at = datetime.fromisoformat(document["createdAt"])
        offered = WorkloadStatus(
            key=offer.key,
            name=name,
            uid=document["uid"],
            nodes=offer.trainer.nodes or 1,
            created_at=created_at,
        )
    except (OSError, ValueError, KeyError, TypeError, InvalidOffer):
        return None
    return with_progress(offered, run_dir)


def with_progress(child: WorkloadStatus, run_dir: RunDir) -> WorkloadStatus:
    """The state of a workload after the last progress that its site has reported to the gateway."""
    try:
        text = (run_dir.children / child.name / STATE_FILE).read_text()
    except FileNotFoundError:  # the site has reported no progress yet
        return child
    return job_status.apply_progress(child, Progress.from_document(json.loads(text)))


def withdraw_all(run_dir: RunDir) -> None:
    """Withdraw all offers of work to sites, because the training is over."""
    for path in run_dir.children.glob(f"*/{OFFER_FILE}"):
        path.unlink()


def without_sites(spec: TrainingSpec) -> TrainingSpec:
    """The spec with only those participants that train on this machine."""
    here = [participant for participant in spec.participants if participant.site is None]
    return spec.model_copy(update={"participants": here})


def describe_placement(spec: TrainingSpec, address: GatewayAddress | None) -> Iterator[str]:
    """A note about where the participants with a site train. address: where the gateway listens, or
    None without --listen."""
    if address is not None:
        yield f"the gateway listens at {address}"
    elif any(participant.site is not None for participant in spec.participants):
        yield "without --listen, all participants train on this machine, not at their sites"
