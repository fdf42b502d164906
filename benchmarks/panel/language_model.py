"""Scores a language model that answers with labels on each topic."""

import statistics
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from benchmarks.gain import members
from benchmarks.panel import tables, topics, ways
from benchmarks.panel.commands import count_seconds
from benchmarks.panel.tables import Table
from benchmarks.panel.ways import Setup


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A table, and its members' mixes of topics."""

    title: str
    read: Callable[[Path], Table]
    mixes: topics.Mixes
    setup: Setup = field(default_factory=Setup)


ROWS = {
    "banking": Row(title="Banking77", read=tables.read_banking, mixes=topics.OWN_TOPICS),
    "clinc": Row(title="CLINC150", read=tables.read_clinc, mixes=topics.OWN_TOPICS),
    "same-mix": Row(title="Banking77, same mix", read=tables.read_banking, mixes=topics.SAME_MIX),
    "equal": Row(title="Banking77, equal members", read=tables.read_banking, mixes=topics.EQUAL),
    "thousands": Row(
        title="CLINC150, `--epochs 2`",
        read=tables.read_clinc,
        mixes=topics.THOUSANDS,
        setup=Setup(flags=("--epochs", "2"), epochs=2),
    ),
    "wider": Row(
        title="CLINC150, SmolLM2-360M",
        read=tables.read_clinc,
        mixes=topics.OWN_TOPICS,
        setup=Setup(model="HuggingFaceTB/SmolLM2-360M-Instruct", rate=0.0012),
    ),
}


def measure(
    row: Row, way: str, data: Path, work: Path, *, draw: int, earlier: Path | None
) -> dict[str, Any]:
    """Each model's accuracy on each topic, by the names that `ways.train` gives the models."""
    deal = topics.deal_topics(row.read(data), row.mixes, draw)
    began = count_seconds()
    models = ways.train(row.setup, way, deal.members, work, earlier)
    seconds = count_seconds() - began
    accuracies = {name: _score(row, model, deal, work) for name, model in models.items()}
    return {"accuracies": accuracies, "seconds": seconds}


def _score(row: Row, model: Path, deal: topics.Deal, work: Path) -> list[float]:
    from benchmarks.gain import scoring  # It imports torch.

    records = [members.Record(*record) for record in deal.test]
    scores = scoring.score(row.setup.model, model, records, work / "scores")
    by_topic: dict[str, list[float]] = {topic: [] for topic in deal.topics}
    for record, score in zip(deal.test, scores, strict=True):
        by_topic[record.label].append(score.accuracy)
    return [statistics.fmean(own) for own in by_topic.values()]
