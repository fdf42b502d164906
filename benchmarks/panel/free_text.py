"""Scores a language model that answers MedQuAD's questions, and tests what it has memorized."""

import statistics
from pathlib import Path
from typing import Any

from benchmarks.gain import members
from benchmarks.panel import ways
from benchmarks.panel.commands import count_seconds

ROW = "free-text"
SIZES = {"ghr": 224, "ninds": 64, "nhlbi": 32}
SETUP = ways.Setup(epochs=2)
_SCORED = 50


def measure(way: str, data: Path, work: Path, *, earlier: Path | None) -> dict[str, Any]:
    """Each model's test loss and membership AUC at each member that gets it."""
    split = members.split_medquad(data / "medquad")
    dealt = {name: split[name].train[:size] for name, size in SIZES.items()}
    began = count_seconds()
    models = ways.train(SETUP, way, dealt, work, earlier)
    seconds = count_seconds() - began
    scores: dict[str, dict[str, list[float]]] = {owner: {} for owner in models}
    for owner, model in models.items():
        for name in dealt if owner == ways.SHARED else [owner]:
            seen = _list_losses(model, dealt[name], work)
            unseen = _list_losses(model, split[name].test, work)
            auc = statistics.fmean(first < second for first in seen for second in unseen)
            scores[owner][name] = [statistics.fmean(unseen), auc]
    return {"scores": scores, "seconds": seconds}


def _list_losses(model: Path, records: list[members.Record], work: Path) -> list[float]:
    from benchmarks.gain import scoring  # It imports torch.

    scores = scoring.score(SETUP.model, model, records[:_SCORED], work / "scores")
    return [one.loss for one in scores]
