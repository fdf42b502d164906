"""What the coordinator knows about the models of `personalization.fineTune`."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.verdicts.measured import Measured, count_records
from fedtrain.contract import PERSONAL_FOLDER, select_scores, training_folder

COLUMN = "adapted"
MAY_FORGET = "A fine-tuned model may have forgotten the other participants' cases."
"""Every view that offers such a model says this, because its own scores cannot show it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnScores(Measured):
    """Adds the metrics of the last global model after the participant has fine-tuned it."""

    adapted: Mapping[str, float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedModel:
    """A fine-tuned model's folder `path` on a participant's scratch volume."""

    participant: str
    claim: str | None
    path: str


def list_saved(training: Training, record: FederatedRound) -> list[SavedModel]:
    """The models that this round's fine-tunings have left outside of sites. With a budget, only
    a participant knows whether its script has saved one."""
    if training.spec.budget is not None:
        return []
    saved = []
    root = training_folder(training.name, training.uid)
    for task in record.status.personalization:
        owner = training.spec.participant(task.name)
        if task.state != "Reported" or owner is None or owner.site is not None:
            continue
        if owner.scratch is not None or training.is_local:
            path = f"{root}/{task.name}/{PERSONAL_FOLDER}/{record.spec.round}-{task.attempt}"
            claim = owner.scratch.claim_name if owner.scratch else None
            saved.append(SavedModel(participant=task.name, claim=claim, path=path))
    return saved


def find_round(training: Training, records: Iterable[FederatedRound]) -> FederatedRound | None:
    """The round with the fine-tuning of the last model, unless a budget keeps that private."""
    model = training.status.global_model
    if model is None or training.spec.budget is not None:
        return None
    for record in records:
        if record.spec.round == model.round and record.status.personalization:
            return record
    return None


def list_scores(spec: TrainingSpec, record: FederatedRound) -> dict[str, OwnScores]:
    """Each participant's scores before the fine-tuning, as `together`, and after it."""
    status = record.status
    evaluated = {task.name: task for task in status.evaluation if task.state == "Reported"}
    tuned = {task.name: task for task in status.personalization if task.state == "Reported"}
    scores = {}
    for name in spec.by_name:
        task = tuned.get(name)
        evaluation = evaluated.get(name, TaskStatus())
        samples = (task or evaluation).samples
        count = count_records(samples, spec.weight.unit, is_recipe=spec.recipe is not None)
        scores[name] = OwnScores(
            together=select_scores(task.before if task else evaluation.metrics),
            adapted=task.metrics if task else {},
            records={"together": count} if count else {},
            is_recipe=spec.recipe is not None,
        )
    return scores


def list_caveats(spec: TrainingSpec) -> list[str]:
    """What a finding about the shared model does not say about the fine-tuned ones."""
    if spec.memorization is None:
        return []
    return ["Fine-tuned models are not checked for memorization, and may repeat more records."]
