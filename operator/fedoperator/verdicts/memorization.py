"""Says what `evaluation.memorization` has found at all participants together, and at each."""

import textwrap
from collections.abc import Iterator, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.common import escape
from fedoperator.common.formatting import join_first, pluralize
from fedoperator.verdicts import membership_risk
from fedoperator.verdicts.coverage import find_truncated
from fedoperator.verdicts.result import ModelScores
from fedtrain.contract import (
    CHECKED_PARTICIPANTS,
    MEMORIZATION_CAVEAT,
    MEMORIZATION_REMEDIES,
    PASSAGES_HINT,
    SAMPLE_CAVEAT,
    describe_repeats,
)

_RECORDS, _REPEATED = "memorization_records", "memorization_repeated"
AUC = "memorization_auc"
_UNFIT = "memorization_unfit"
BY_ROUND = (CHECKED_PARTICIPANTS, _RECORDS, _REPEATED, AUC, _UNFIT)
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


def describe_check(scores: ModelScores) -> str:
    """A model's result and its caveat, or "" if it was not checked."""
    summary = summarize(scores)
    return f"{summary}. {MEMORIZATION_CAVEAT}" if summary else ""


def format_check(scores: ModelScores) -> list[str]:
    """The same as lines with a label, for a terminal."""
    summary = summarize(scores)
    return [*_wrap(f"Memorization: {summary}.", 2), *format_caveat()] if summary else []


def format_caveat() -> list[str]:
    """Each sentence begins a line, which keeps the command in one piece."""
    return [*textwrap.wrap(SAMPLE_CAVEAT, _WIDTH), *textwrap.wrap(PASSAGES_HINT, _WIDTH)]


def _wrap(line: str, indent: int) -> list[str]:
    """Break a line between words, so that a name with a hyphen stays whole."""
    return textwrap.wrap(
        escape.line(line), _WIDTH, subsequent_indent=" " * indent, break_on_hyphens=False
    )


def needs_remedy(scores: ModelScores) -> bool:
    """Whether a model repeats records, or reveals which ones it was trained on."""
    risk = scores.membership_risk
    has_finding = scores.metrics.get(_REPEATED) or (risk and risk.participants)
    return bool(has_finding) and _is_checked(scores)


def _is_checked(scores: ModelScores) -> bool:
    return all(name in scores.metrics for name in BY_ROUND)


def summarize(scores: ModelScores) -> str:
    """The totals with the risk at single participants, or "" if the model was not checked."""
    if not _is_checked(scores):
        return ""
    checked, records, repeated, auc, unfit = (scores.metrics[name] for name in BY_ROUND)
    text = (
        f"{describe_repeats(repeated, records)} "
        f"at {pluralize(int(checked), 'participant')}, mean AUC {auc:.2f}"
    )
    if unfit:
        text += f", but unfit at {unfit:.0f}"
    if risk := membership_risk.describe(scores.membership_risk):
        text += f"; {risk}"
    if scores.truncated:
        names = join_first(scores.truncated, 3)
        text += f"; adapterRank truncates the model at {names}, and the whole one may repeat more"
    return text


def describe_rounds(training: Training, records: Sequence[FederatedRound] = ()) -> list[str]:
    """A line for each of the last checked models, and for status.result, without the caveat."""
    by_round = {record.spec.round: record for record in records}
    lines = {}
    for number, metrics in sorted(_collect_metrics(training).items()):
        scores = ModelScores(
            round=number,
            metrics=metrics,
            membership_risk=membership_risk.find(training.status, number, by_round.get(number)),
            truncated=find_truncated(training, number),
        )
        if check := summarize(scores):
            lines[number] = f"round {number}: {check}"
    shown = list(lines)[-_MOST_LINES:]
    if (result := training.status.result) is not None and result.round in lines:
        # It comes last, because `format_lines` continues with its participants.
        shown = [number for number in shown if number != result.round] + [result.round]
    return [lines[number] for number in shown]


def format_lines(
    training: Training, scores: ModelScores, records: Sequence[FederatedRound]
) -> Iterator[str]:
    """For a terminal. The round of `scores`, if among `records`, adds the riskiest participants."""
    rounds = describe_rounds(training, records)
    if training.spec.memorization is None and not rounds:
        return
    yield "\nDoes the model repeat training records? (An AUC of 0.5 is chance.)"
    for line in rounds or ["no figures were reported"]:
        yield from _wrap(f"  {line}", 6)
    record = next((one for one in records if one.spec.round == scores.round), None)
    found = membership_risk.read_checks(record.status) if record else {}
    risks = {name: (one.repeated, one.tells_records_apart) for name, one in found.items()}
    for name in sorted(found, key=lambda name: risks[name], reverse=True)[:_MOST_LINES]:
        yield from _wrap(f"    {name}: {found[name].summarize()}", 6)
    yield from format_caveat()
    if needs_remedy(scores):
        yield from textwrap.wrap(MEMORIZATION_REMEDIES, _WIDTH)
