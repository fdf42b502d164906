"""Builds the manifest of the next global model from the result of a round."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self

from fedtrain.aggregation import readings
from fedtrain.aggregation.storage.reader import GlobalModel
from fedtrain.aggregation.validate.acceptance import Candidates, list_accepted, list_rejected
from fedtrain.contract import (
    BUDGET_KEYS,
    REHEARSAL_KEY,
    SHARED_NOISE_KEY,
    AggregateTask,
    Patch,
    join_digest,
)
from fedtrain.files.digest import digest_bytes
from fedtrain.files.manifest import Manifest


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundResult:
    """The accepted updates of a round, and the files that were written.

    Attributes:
        squares: The sum of squares of each update's parameters.
        cosines: The cosine between each update and the combined update.
        residual: The relative error of the new model's LoRA adapters, if it was measured.
        mean_norm: The L2 norm of the unmasked mean, if the updates are sealed.
        patch: The descriptor of the round's patch, if it has one.
    """

    candidates: Candidates
    weights: Sequence[float] = ()
    squares: Sequence[float] = ()
    cosines: Sequence[float | None] = ()
    model_digest: str
    state_digest: str | None = None
    size: int
    residual: float | None = None
    mean_norm: float | None = None
    patch: Patch | None = None

    def with_sealed(self, candidates: Candidates) -> Self:
        """List sealed updates, which have equal weights and no measurements of their own."""
        count = len(candidates.claims)
        weights, zeros = [1 / count for _ in range(count)], [0.0] * count
        return replace(
            self, candidates=candidates, weights=weights, squares=zeros, cosines=[None] * count
        )


def build_manifest(task: AggregateTask, base: GlobalModel, result: RoundResult) -> Manifest:
    entries = list_accepted(result.candidates, result.weights, result.squares, result.cosines)
    last: Mapping[str, tuple[int, int]] = {
        **base.manifest.last_accepted,
        **{entry.participant: (task.round, entry.attempt) for entry in entries},
    }
    return Manifest(
        training=task.uid,
        round=task.round,
        n=int(Path(task.output).name.rpartition("-")[2]),
        base=task.model.digest,
        digest=join_digest(result.model_digest, result.state_digest),
        size=result.size,
        strategy=dict(task.strategy),
        accepted=entries,
        rejected=list_rejected(result.candidates),
        counters={
            "bytes": result.candidates.size,
            "elements": sum(info.count for info in base.schema.layout()),
            "samples": sum(entry.samples for entry in entries),
            "tensors": len(base.schema.tensors),
            **_record_readings(result.candidates),
        },
        last_accepted=last,
        files=base.manifest.files,
        base_model=base.manifest.base_model,
        measured=_round_measurements(result) | _record_budget(task),
        roster=task.roster,
        previous=None if task.roster is None else digest_bytes(base.manifest_text.encode()),
    )


def _record_readings(candidates: Candidates) -> dict[str, int]:
    return {
        readings.name_counter(candidates.participant(claim)): claim.reading
        for claim in candidates.accepted
        if claim.reading is not None
    }


def _round_measurements(result: RoundResult) -> dict[str, float]:
    """The manifest's measurements, rounded so that all machines write the same digits."""
    values = {"residual": result.residual, "meanNorm": result.mean_norm}
    return {name: float(f"{value:.6g}") for name, value in values.items() if value is not None}


def _record_budget(task: AggregateTask) -> dict[str, float]:
    """The budget, so that a copy of the model can state it without its training."""
    if task.shared_noise and task.shared_noise.get("rehearsal"):
        return {REHEARSAL_KEY: 1}  # without the budget, which earlier versions would promise
    budget: Mapping[str, Any] | None = task.budget
    known = {} if budget is None else {key: budget[field] for field, key in BUDGET_KEYS.items()}
    return known | ({SHARED_NOISE_KEY: task.shared_noise["rate"]} if task.shared_noise else {})
