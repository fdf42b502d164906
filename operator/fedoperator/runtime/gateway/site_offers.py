"""Offers workloads to sites and reads their progress, for `fedtrain run --listen`.

The offer and the progress (written by the gateway) are files in the workload's directory, so work
at sites carries over to the next run.
"""

import json
from collections.abc import Iterator
from datetime import datetime

from fedoperator.api.training import TrainingSpec
from fedoperator.protocol.offers import InvalidOffer, Offer, Progress
from fedoperator.resources import job_status
from fedoperator.rounds.observed import WorkloadStatus
from fedoperator.rounds.workloads import Workload
from fedoperator.runtime.gateway.gateway_process import GatewayAddress
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common.atomic import replace_file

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
    replace_file(directory / OFFER_FILE, json.dumps(document) + "\n")


def read_status(name: str, run_dir: RunDir) -> WorkloadStatus | None:
    """A remote workload's status, or None if its offer is missing or a file is unreadable."""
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
            at_site=True,
        )
        return with_progress(offered, run_dir)
    except OSError, ValueError, KeyError, TypeError, InvalidOffer:
        return None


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


def list_working_sites(run_dir: RunDir) -> Iterator[str]:
    """The sites that have reported on a task, and have not finished it."""
    for path in run_dir.children.glob(f"*/{STATE_FILE}"):
        status = read_status(path.parent.name, run_dir)
        if status is not None and not status.finished:
            yield json.loads(path.with_name(OFFER_FILE).read_text())["site"]


def without_sites(spec: TrainingSpec) -> TrainingSpec:
    """The spec with only those participants that train on this machine."""
    here = [participant for participant in spec.participants if participant.site is None]
    return spec.model_copy(update={"participants": here})


def describe_placement(spec: TrainingSpec, address: GatewayAddress | None) -> Iterator[str]:
    """Say where participants with a site will train; `address` is None without --listen."""
    if address is not None:
        yield f"gateway listening on {address}"
    elif spec.has_sites:
        yield "--listen is not set, so all participants train locally instead of at their sites"
