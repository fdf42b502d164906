"""Says what `evaluation.memorization` has found at all participants together, and at each."""

import textwrap
from collections.abc import Iterator, Mapping, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.common.formatting import join_first, pluralize
from fedoperator.verdicts.coverage import find_truncated
from fedtrain.contract import (
    CHECKED_PARTICIPANTS,
    MEMORIZATION_CAVEAT,
    MEMORIZATION_REMEDIES,
    PASSAGES_HINT,
    SAMPLE_CAVEAT,
    Memorization,
    describe_repeats,
)

_RECORDS, _REPEATED = "memorization_records", "memorization_repeated"
_AUC, _UNFIT = "memorization_auc", "memorization_unfit"
BY_ROUND = (CHECKED_PARTICIPANTS, _RECORDS, _REPEATED, _AUC, _UNFIT)
"""The totals that status.evaluations keeps, so that one can choose an earlier model."""
_MOST_LINES, _WIDTH = 5, 100


def count_checked(training: Training, number: int) -> int:
    """How many participants have reported a check of the global model of the round `number`."""
    return max(0, int(_collect_metrics(training).get(number, {}).get(CHECKED_PARTICIPANTS, 0)))


def _collect_metrics(training: Training) -> dict[int, dict[str, float]]:
    """The metrics by round, including those of a result older than status.evaluations."""
    found = {past.round: past.metrics for past in training.status.evaluations or ()}
    if (result := training.status.result) is not None:
        found[result.round] = result.metrics
    return found


def describe_check(metrics: Mapping[str, float], truncated: Sequence[str] = ()) -> str:
    """The result of the model with these totals and its caveat, or "" if it was not checked."""
    summary = _summarize(metrics, truncated)
    return f"{summary}. {MEMORIZATION_CAVEAT}" if summary else ""


def format_check(metrics: Mapping[str, float], truncated: Sequence[str] = ()) -> list[str]:
    """The same as lines with a label, for a terminal."""
    summary = _summarize(metrics, truncated)
    return [f"Memorization: {summary}.", *format_caveat()] if summary else []


def format_caveat() -> list[str]:
    """Each sentence begins a line, which keeps the command in one piece."""
    return [*textwrap.wrap(SAMPLE_CAVEAT, _WIDTH), *textwrap.wrap(PASSAGES_HINT, _WIDTH)]


def _summarize(metrics: Mapping[str, float], truncated: Sequence[str] = ()) -> str:
    if not all(name in metrics for name in BY_ROUND):
        return ""
    checked, records, repeated, auc, unfit = (metrics[name] for name in BY_ROUND)
    text = (
        f"{describe_repeats(repeated, records)} "
        f"at {pluralize(int(checked), 'participant')}, mean AUC {auc:.2f}"
    )
    if unfit:
        text += f", but unfit at {unfit:.0f}"
    if truncated:
        names = join_first(truncated, 3)
        text += f"; adapterRank truncates the model at {names}, and the whole one may repeat more"
    return text


def describe_rounds(training: Training) -> list[str]:
    """A line for each of the last checked models, and for status.result, without the caveat."""
    lines = {}
    for number, metrics in sorted(_collect_metrics(training).items()):
        if check := _summarize(metrics, find_truncated(training, number)):
            lines[number] = f"round {number}: {check}"
    shown = list(lines)[-_MOST_LINES:]
    if (result := training.status.result) is not None and result.round in lines:
        # It comes last, because `format_lines` continues with its participants.
        shown = [number for number in shown if number != result.round] + [result.round]
    return [lines[number] for number in shown]


def format_lines(training: Training, last: FederatedRound | None) -> Iterator[str]:
    """For a terminal. `last` adds the participants with the most repeated records."""
    rounds = describe_rounds(training)
    if training.spec.memorization is None and not rounds:
        return
    yield "\nDoes the model repeat training records? (An AUC of 0.5 is chance.)"
    yield from (f"  {line}" for line in rounds or ["no figures were reported"])
    tasks = last.status.evaluation if last else ()
    found = {task.name: one for task in tasks if (one := Memorization.from_metrics(task.metrics))}
    risks = {name: (one.repeated, one.tells_records_apart) for name, one in found.items()}
    for name in sorted(found, key=lambda name: risks[name], reverse=True)[:_MOST_LINES]:
        line = f"    {name}: {found[name].summarize()}"
        yield from textwrap.wrap(line, _WIDTH, subsequent_indent=" " * 6)
    yield from format_caveat()
    if any(one.repeated or one.tells_records_apart for one in found.values()):
        yield from textwrap.wrap(MEMORIZATION_REMEDIES, _WIDTH)
