"""Writes the manifest of the next global model."""

import hashlib
from collections.abc import Mapping
from pathlib import Path

from fedtrain.aggregation.round import RoundResult
from fedtrain.aggregation.storage.reader import GlobalModel
from fedtrain.aggregation.validate.acceptance import list_accepted, list_rejected
from fedtrain.contract import AggregateTask, join_digest
from fedtrain.files.manifest import Manifest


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
            "bytes": sum(claim.size for claim in result.candidates.claims.values()),
            "elements": sum(info.count for info in base.schema.layout()),
            "samples": sum(entry.samples for entry in entries),
            "tensors": len(base.schema.tensors),
        },
        last_accepted=last,
        files=base.manifest.files,
        base_model=base.manifest.base_model,
        measured=_round_measurements(result),
        roster=task.roster,
        previous=None if task.roster is None else _digest(base.manifest_text),
    )


def _digest(text: str) -> str:
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def _round_measurements(result: RoundResult) -> dict[str, float]:
    """The manifest's measurements, rounded so that all machines write the same digits."""
    values = {"residual": result.residual, "meanNorm": result.mean_norm}
    return {name: float(f"{value:.6g}") for name, value in values.items() if value is not None}
