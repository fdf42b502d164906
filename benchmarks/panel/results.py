"""Lays out the saved results of the panel's rows as tables."""

import statistics
from collections.abc import Mapping, Sequence
from typing import Any

from benchmarks import page
from benchmarks.panel import classifier, encoders, free_text, language_model, topics, ways

Result = Mapping[str, Any]
_NOT_RUN = "not run"
_WAYS = {
    "init": "`init`",
    "earlier-init": "Earlier `init`",
    "hand-written": "By hand",
    "earlier-hand-written": "Earlier by hand",
    "alone": "Alone",
    "pooled": "Pooled",
}


def format_classifiers(results: Mapping[str, Result]) -> str:
    """`results` are by the row's name."""
    heading = ["Table", "Records", "Labels", "Rate", "`init`", "scikit-learn", "CPU s"]
    lines = [heading]
    leads = []
    for name, result in results.items():
        row = classifier.ROWS[name]
        title = row.title + ", noisy" * row.is_noisy
        sizes = [f"{result['records']:,}", str(result["labels"]), str(result["rate"] or "")]
        scores = [f"{result[key]:.3f}" for key in ("accuracy", "regression")]
        lines.append([title, *sizes, *scores, f"{result['seconds']:.0f}"])
        if not row.is_noisy and not row.flags:
            leads.append(100 * (result["accuracy"] - result["regression"]))
    table = page.format_table(lines)
    if not leads:
        return table
    mean = statistics.fmean(leads)
    return f"{table}\n\nOn clean tables, the mean lead over scikit-learn is {mean:+.1f} points."


def format_encoders(results: Mapping[str, Mapping[str, Result]]) -> str:
    """`results` are by the row's name, and then by the way of training."""
    lines = [["Own test records", "Records", *(_WAYS[way] for way in encoders.WAYS)]]
    for name, found in results.items():
        row = encoders.ROWS[name]
        lines.append([f"**{row.title}** ({row.metric})", *[""] * (1 + len(encoders.WAYS))])
        records = {member: n for one in found.values() for member, n in one["records"].items()}
        for member, count in sorted(records.items()):
            scores = {way: f"{one['scores'][member]:.2f}" for way, one in found.items()}
            cells = (scores.get(way, _NOT_RUN) for way in encoders.WAYS)
            lines.append([member.capitalize(), f"{count:,}", *cells])
    return page.format_table(lines)


def format_language_models(results: Mapping[str, Mapping[str, Result]]) -> str:
    """`results` are by the row's name, and then by the way of training."""
    lines = [["Own mix / lacked topics", "Records", *_WAYS.values()]]
    for name, found in results.items():
        row = language_model.ROWS[name]
        lines.append([f"**{row.title}**", *[""] * (1 + len(_WAYS))])
        for member, counts in row.mixes.items():
            cells = (_format_topics(found.get(way), member, counts) for way in _WAYS)
            lines.append([member.capitalize(), f"{sum(counts):,}", *cells])
    return page.format_table(lines)


def format_free_text(results: Mapping[str, Result]) -> str:
    """`results` are by the way of training."""
    lines = [["Test loss / membership AUC", "Records", *_WAYS.values()]]
    for member, size in free_text.SIZES.items():
        cells = []
        for way in _WAYS:
            models = results[way]["scores"] if way in results else {}
            cells.append(_join_models([own[member] for own in models.values() if member in own]))
        lines.append([member.upper(), str(size), *cells])
    return page.format_table(lines)


def _format_topics(result: Result | None, member: str, counts: Sequence[int]) -> str:
    models = result["accuracies"] if result else {}
    own = [models[name] for name in (ways.SHARED, member) if name in models]
    return _join_models(
        [(topics.score_own_mix(one, counts), topics.score_lacked(one, counts)) for one in own]
    )


def _join_models(models: Sequence[Sequence[float | None]]) -> str:
    """The scores of a member's model, and then those after its fine-tuning if there was one."""
    texts = (" / ".join(f"{one:.2f}" for one in own if one is not None) for own in models)
    return ", fine-tuned ".join(texts) or _NOT_RUN
