"""Lays out the saved results of the panel's rows as tables."""

import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from benchmarks import page
from benchmarks.panel import classifier, language_model, topics

Result = Mapping[str, Any]
_NOT_RUN = "not run"


def format_classifiers(results: Mapping[str, Result]) -> str:
    """`results` are by the row's name."""
    heading = ["Table", "Records", "Labels", "Rate", "`init`", "At 0.01", "scikit-learn", "CPU s"]
    lines = [heading]
    leads = []
    for name, result in results.items():
        row = classifier.ROWS[name]
        title = row.title + ", noisy" * row.is_noisy
        sizes = [f"{result['records']:,}", str(result["labels"]), str(result["rate"] or "")]
        scores = [f"{result[key]:.3f}" for key in ("accuracy", "at_fixed_rate", "regression")]
        lines.append([title, *sizes, *scores, f"{result['seconds']:.0f}"])
        if not row.is_noisy and not row.flags:
            leads.append(100 * (result["accuracy"] - result["regression"]))
    table = page.format_table(lines)
    if not leads:
        return table
    mean = statistics.fmean(leads)
    return f"{table}\n\nOn clean tables, the mean lead over scikit-learn is {mean:+.1f} points."


def format_language_models(results: Mapping[str, Mapping[str, Result]]) -> str:
    """`results` are by the row's name, and then by the way of training."""
    models = ["One model", "Before fine-tuning", "Fine-tuned", "Alone", "Pooled"]
    lines = [["Own mix / lacked topics", "Records", *models]]
    for name, ways in results.items():
        row = language_model.ROWS[name]
        lines.append([f"**{row.title}**", *[""] * (1 + len(models))])
        for member, counts in row.mixes.items():
            cells = _list_cells(ways, member, counts)
            lines.append([member.capitalize(), f"{sum(counts):,}", *cells])
    return page.format_table(lines)


def _list_cells(ways: Mapping[str, Result], member: str, counts: Sequence[int]) -> Iterator[str]:
    for way, model in (
        ("one", "shared"),
        ("fine-tuned", "shared"),
        ("fine-tuned", member),
        ("alone", member),
        ("pooled", "shared"),
    ):
        if way not in ways:
            yield _NOT_RUN
            continue
        accuracies = ways[way]["accuracies"][model]
        scores = [topics.score_own_mix(accuracies, counts), topics.score_lacked(accuracies, counts)]
        yield " / ".join(f"{score:.2f}" for score in scores if score is not None)
