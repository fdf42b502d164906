"""Decides which claims `fedtrain apply` may create or fill."""

import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from fedoperator.api.participant import Participant
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.client.kube import Document
from fedoperator.client.volumes import saved_settings
from fedoperator.common.formatting import join_first
from fedoperator.resources import claims, placement, volumes
from fedoperator.resources.labels import TRAINING_LABEL
from fedoperator.resources.metadata import get_label, is_deleting


def list_inputs(spec: TrainingSpec) -> list[str]:
    """The claims from which a training reads data, a model or other files."""
    names = [use.claim for use in claims.list_uses(spec) if use.field != "scratch"]
    return list(dict.fromkeys(filter(None, [*names, spec.model.imported_claim])))


def map_scratch(spec: TrainingSpec) -> dict[str, str]:
    """Each scratch claim → its participant."""
    return {use.claim: use.participant for use in claims.list_uses(spec) if use.field == "scratch"}


def check_folders(spec: TrainingSpec, folders: Mapping[str, Path]) -> Iterator[str]:
    """Why the folders of --claim do not fit the manifest."""
    inputs, scratch = list_inputs(spec), map_scratch(spec)
    for name, folder in folders.items():
        if name in scratch and any(folder.glob("*")):
            yield (
                f"--claim {name}: a scratch claim is never uploaded, because a copy would fork its "
                "privacy ledger. Omit the flag to start with an empty one, which does not count "
                f"what was spent in {folder}"
            )
        elif name not in (*inputs, *scratch):
            known = join_first(inputs, 10) or "none"
            yield f"--claim {name}: the training reads no such claim; it reads {known}"
    paths = [(base.claim_name, base.path) for base in map(spec.base_for, spec.parties) if base]
    paths += [(one.data.claim_name, one.data.sub_path) for one in spec.parties if one.data]
    for name, path in dict.fromkeys([*paths, (spec.model.imported_claim or "", spec.model.path)]):
        if name in folders and path and not os.path.exists(folders[name] / path):
            remedy = "name the folder that contains it, or change the path in the manifest"
            yield f"--claim {name}: {folders[name]} has no {path}; {remedy}"


def check_inputs(
    training: Training,
    uploaded: Collection[str],
    found: Mapping[str, Document],
    others: Sequence[Training],
) -> Iterator[str]:
    """Why an input would be missing, or must not be written. `found` has the existing claims, and
    `others` the trainings in the namespace."""
    written = set(placement.CHART_CLAIMS)
    for one in (training, *others):
        written |= {volumes.claim_name(one), *map_scratch(one.spec)}
    for name, claim in found.items():  # these outlive their training
        is_scratch = saved_settings.ANNOTATION in (claim["metadata"].get("annotations") or {})
        if is_scratch or get_label(claim, TRAINING_LABEL):
            written.add(name)
    for name in list_inputs(training.spec):
        if name in uploaded and name in written:
            remedy = "omit the flag, or name another claim in the manifest"
            yield f"--claim {name}: it is a scratch claim or an exchange volume; {remedy}"
        elif name not in uploaded and name not in found:
            yield f"the claim {name} does not exist; add --claim {name}=FOLDER"
        elif name not in uploaded and claims.find_unfinished_upload(found[name]):
            yield f"the upload to the claim {name} has not finished; add --claim {name}=FOLDER"
    for name in (name for name, claim in found.items() if is_deleting(claim)):
        remedy = f"`kubectl describe pvc {name} -n {training.namespace}` lists the pods to delete"
        yield f"the claim {name} is being deleted, but may still be in use; {remedy}"


def check_new_scratch(
    training: Training, claim: str, others: Sequence[Training], rounds: Sequence[FederatedRound]
) -> Iterator[str]:
    """Why an empty scratch claim would reset a ledger, a key holder's record or a script's state.
    `rounds` are those of the training, if it exists."""
    name = map_scratch(training.spec)[claim]
    data = _locate_data(training.spec.by_name[name])
    for other in (one for one in others if one.status.global_model is not None):
        is_same, has_budget = other.name == training.name, other.spec.budget is not None
        is_related = is_same or (has_budget and other.name == training.spec.model.earlier_name)
        used = [
            f"the claim {scratch}"
            for scratch, owner in map_scratch(other.spec).items()
            if not (is_same and _has_never_run(other, owner, rounds))
            if scratch == claim
            or (is_related and owner == name)
            or (has_budget and data and data == _locate_data(other.spec.by_name[owner]))
        ]
        if is_same and not other.spec.party(name) and any(name in r.spec.invited for r in rounds):
            used.append("its earlier claim")
        if used:
            yield (
                f"the scratch claim {claim} does not exist, and an empty one for {name} would "
                f"reset its privacy ledger and state, which the training {other.name} keeps on "
                f"{used[0]}; name or restore that claim, or if it was never used or is about other "
                f"people, create {claim} with kubectl"
            )
            return


def _locate_data(participant: Participant) -> tuple[str, str] | None:
    data = participant.data
    return None if data is None else (data.claim_name, data.folder)


def _has_never_run(training: Training, name: str, rounds: Sequence[FederatedRound]) -> bool:
    """Whether the participant still waits for its first pod, as after the import of a model. A
    queue can put a task back without counting an attempt."""
    model, scheduling = training.status.global_model, training.spec.scheduling
    if (
        (model and model.round)
        or training.status.round > 1
        or (scheduling and scheduling.queue_name)
    ):
        return False
    tasks = (task for one in rounds for _, task in one.status.tasks() if task.name == name)
    return all(task.state == "Invited" and task.attempt == 1 for task in tasks)


def list_base_warnings(changed: Collection[str], others: Sequence[Training]) -> Iterator[str]:
    for other in (one for one in others if one.status.global_model is not None):
        bases = {use.claim for use in claims.list_uses(other.spec) if use.field == "base"}
        for name in sorted(bases.intersection(changed)):
            yield (
                f"warning: the claim {name} has the base model of the training {other.name}; if "
                "that changes, its rounds fail with BaseModelMismatch, and so may its export"
            )


def check_readers(changed: Collection[str], others: Sequence[Training]) -> Iterator[str]:
    """Which trainings could read a claim while it is being written."""
    for other in (one for one in others if not (one.status.terminal or one.spec.suspend)):
        if names := [name for name in list_inputs(other.spec) if name in changed]:
            yield (
                f"--claim {join_first(names, 5)}: the training {other.name} would read a half-"
                f"uploaded folder; run `fedtrain suspend {other.name} -n {other.namespace}` first"
            )
