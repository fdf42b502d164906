"""Says whose data is missing from the model, wholly or in some rounds, and why."""

from collections.abc import Sequence

from fedoperator.common.formatting import join_first, join_names, pluralize
from fedoperator.report import markup, widgets
from fedoperator.report.markup import Raw, element
from fedoperator.report.page_data import ReportData
from fedoperator.rounds.participants import contributions, quarantine

_TITLE = "Who is missing?"
_MAX_LINES = 6
_REASONS = {
    "ConsentMissing": "its owner had not answered",
    "ConsentRefused": "its owner refused",
    "ConsentWithdrawn": "its owner withdrew consent",
    "SiteAway": "its site was not connected",
    "Late": "it missed the deadline",
    "BudgetSpent": "too little privacy budget was left",
    "Quarantined": "it was excluded after repeated failures",
    "ScriptFailed": "its script failed",
    "SchemaMismatch": "its model has a different shape",
    "LabelsMismatch": "its labels differ from the others'",
}


def render(figures: ReportData) -> Raw:
    spec = figures.training.spec
    published = sum(record.status.phase == "Published" for record in figures.trained)
    if not figures.trained or not (published or figures.training.status.published_rounds):
        why = "No round has finished, so the model has nobody's update."
        headline = "Everybody" if figures.training.status.terminal else "Too early to say"
        return widgets.card(_TITLE, widgets.answer(headline, why), key="who-took-part")
    gaps, absent = _find_gaps(figures), _list_absent(figures)
    partial = sorted(gaps.keys() - set(absent), key=lambda name: (-len(gaps[name]), name))
    lines = [_render_line(name, "contributed to no round", gaps.get(name, ())) for name in absent]
    rounds = pluralize(published, "round")
    if published < figures.training.status.published_rounds:
        rounds = f"the last {rounds}"
    lines += [_render_line(n, f"missed {len(gaps[n])} of {rounds}", gaps[n]) for n in partial]
    total, more = len(spec.participants), len(lines) - _MAX_LINES
    headline = join_names(absent, 3) or "Nobody"
    detail = (
        f"The model has updates from {total - len(absent)} of {pluralize(total, 'participant')}"
    )
    if partial and not absent:
        headline = f"Nobody entirely, {len(partial)} in some rounds"
    return widgets.card(
        _TITLE,
        widgets.answer(headline, f"{detail}."),
        widgets.bullets(lines[:_MAX_LINES]),
        markup.note(f"{more} more are under Participants below." if more > 0 else ""),
        tone="warn" if lines else "plain",
        key="who-took-part",
    )


def _list_absent(figures: ReportData) -> list[str]:
    """The participants without any accepted update, even in rounds that have been deleted."""
    known = contributions.track(figures.trained[-1])
    accepted = known[0] if known else {row.name for row in figures.rows if row.accepted}
    return sorted(figures.training.spec.by_name.keys() - accepted)


def _find_gaps(figures: ReportData) -> dict[str, list[str]]:
    """For each participant, the reason for each published round that it missed."""
    gaps: dict[str, list[str]] = {}
    for record in figures.trained:
        if record.status.phase == "Published":
            missed = dict.fromkeys(quarantine.list_excluded(record), "Quarantined")
            missed |= dict.fromkeys(record.spec.spent, "BudgetSpent")
            missed |= {p.name: p.reason or p.state for p in record.status.participants if p.is_lost}
            for name, reason in missed.items():
                gaps.setdefault(name, []).append(reason)
    return gaps


def _render_line(name: str, what: str, reasons: Sequence[str]) -> Raw:
    causes = [_REASONS.get(reason, reason) for reason in dict.fromkeys(reasons)]
    why = join_first(causes, 3) or "no finished round has invited it"
    return markup.join([element("b", name), f" {what}: {why}."])
