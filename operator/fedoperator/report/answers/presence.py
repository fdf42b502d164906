"""Says who is missing from the result, from some rounds or from the open round, and why."""

from collections.abc import Iterator
from typing import NamedTuple

from fedoperator.common.formatting import format_ranges, join_first, join_names, pluralize
from fedoperator.report.data.page_data import ReportData
from fedoperator.report.html import markup, widgets
from fedoperator.report.html.markup import Raw, element
from fedoperator.verdicts import attendance
from fedtrain.contract import Role

_MAX_LINES = 6
_FORGOTTEN = "the reason is no longer recorded"
_NOT_INVITED = "no stored round of this model invited it"


class _Missing(NamedTuple):
    """`when` follows the member in the headline, and `what` follows the `subject` in a line."""

    member: str
    subject: str
    when: str
    what: str
    reasons: list[str]


def render(figures: ReportData) -> Raw:
    lines, when_by_name = [], dict[str, str]()
    missing = list(_list_missing(figures))
    # The headline names each member once, and a missing update matters more than another task.
    for one in sorted(missing, key=lambda one: one.subject != one.member):
        when_by_name.setdefault(one.member, one.when)
    for _, subject, _, what, reasons in missing:
        why = join_first([attendance.explain(reason) for reason in dict.fromkeys(reasons)], 3)
        lines.append(markup.join([element("b", subject), f" {what}: {why}."]))
    groups = []
    for when in dict.fromkeys(when_by_name.values()):
        names = [name for name, own in when_by_name.items() if own == when]
        groups.append(join_names(names, 3) + when)
    default, detail = _describe_model(figures)
    more = len(lines) - _MAX_LINES
    return widgets.card(
        "Who is missing?",
        widgets.answer("; ".join(groups[:3]) or default, detail),
        widgets.bullets(lines[:_MAX_LINES]),
        markup.note(f"{more} more are under Dropouts and retries below." if more > 0 else ""),
        tone="warn" if lines else "plain",
        key="who-took-part",
    )


def _list_missing(figures: ReportData) -> Iterator[_Missing]:
    """The worst first."""
    result, status = figures.result, figures.training.status
    gaps = attendance.find_gaps(figures.training.spec, figures.records)
    published = {one.spec.round for one in figures.records if one.status.phase == "Published"}
    for name in result.absent if result else ():
        yield _Missing(name, name, "", "has no update in the model", gaps.pop(name, [_NOT_INVITED]))
    at_end = {*(result.missing_at_end if result else ()), *(status.missing_at_end or ())}
    others: dict[str, list[attendance.Absence]] = {}
    for one in figures.setbacks:
        if one.is_trouble and not (one.role is Role.TRAIN and one.round in published):
            others.setdefault(one.task, []).append(one)
    for task, own in others.items():
        numbers = sorted({one.round for one in own})
        when = f" in round{'s' * (len(numbers) > 1)} {format_ranges(numbers)}"
        first, reasons = own[0], [one.reason for one in own]
        work = f" from {first.work}" if first.work else ""
        yield _Missing(first.name, task, work + when, f"is missing{when}", reasons)
    for name in sorted(at_end - gaps.keys()):
        yield _Missing(name, name, " at the end", "was missing at the end", [_FORGOTTEN])
    for name in sorted(gaps, key=lambda name: (name not in at_end, -len(gaps[name]), name)):
        when = " at the end" if name in at_end else " in some rounds"
        yield _Missing(
            name, name, when, f"missed {pluralize(len(gaps[name]), 'round')}", gaps[name]
        )


def _describe_model(figures: ReportData) -> tuple[str, str]:
    """The headline if nobody is known to be missing, and whose updates the result has."""
    training, result = figures.training, figures.result
    if result is None or not result.round:
        headline = "Everybody" if training.status.terminal else "Too early to say"
        return headline, "No round has finished, so the model has nobody's update."
    if not (result.contributors or result.absent):
        return "Not recorded", "The stored rounds do not say whose updates the model has."
    total = pluralize(len(training.spec.participants), "participant")
    text = (
        f"The model of round {result.round} has updates from {len(result.contributors)} of {total}"
    )
    record = next((one for one in figures.records if one.spec.round == result.round), None)
    if record and (removed := (record.contributors or set()) - training.spec.by_name.keys()):
        text += f", and from {join_names(sorted(removed), 3)} (removed since)"
    return "Nobody", f"{text}."
