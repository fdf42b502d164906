"""Writes the manifest of the next global model."""

import hashlib
from collections.abc import Mapping
from pathlib import Path

from fedtrain.aggregation.acceptance import accepted, rejected
from fedtrain.aggregation.current import Current
from fedtrain.aggregation.round import Folded
from fedtrain.contract import AggregateTask, joined_digest
from fedtrain.files.manifest import Manifest


def manifest_of(task: AggregateTask, base: Current, folded: Folded) -> Manifest:
    entries = accepted(folded.standing, folded.weights, folded.squares, folded.cosines)
    last: Mapping[str, tuple[int, int]] = {
        **base.manifest.last_accepted,
        **{entry.participant: (task.round, entry.attempt) for entry in entries},
    }
    return Manifest(
        training=task.uid,
        round=task.round,
        n=int(Path(task.output).name.rpartition("-")[2]),
        base=task.model.digest,
        digest=joined_digest(folded.model_digest, folded.state_digest),
        size=folded.size,
        strategy=dict(task.strategy),
        accepted=entries,
        rejected=rejected(folded.standing),
        counters={
            "bytes": sum(claim.size for claim in folded.standing.claims.values()),
            "elements": sum(info.count for info in base.schema.layout()),
            "samples": sum(entry.samples for entry in entries),
            "tensors": len(base.schema.tensors),
        },
        last_accepted=last,
        files=base.manifest.files,
        base_model=base.manifest.base_model,
        measured=_measured(folded),
        roster=task.roster,
        previous=None if task.roster is None else _digest(base.manifest_text),
    )


def _digest(text: str) -> str:
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def _measured(folded: Folded) -> dict[str, float]:
    """The manifest's measurements, rounded so that all machines write the same digits."""
    values = {"residual": folded.residual, "meanNorm": folded.mean_norm}
    return {name: float(f"{value:.6g}") for name, value in values.items() if value is not None}
