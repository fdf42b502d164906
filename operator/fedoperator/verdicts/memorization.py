"""Says what `evaluation.memorization` has found at all participants together, and at each."""

from collections.abc import Iterator

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.common.formatting import pluralize
from fedtrain.contract import (
    CHECKED_PARTICIPANTS,
    MEMORIZATION_REMEDIES,
    Memorization,
    describe_repeats,
)

_RECORDS, _REPEATED = "memorization_records", "memorization_repeated"
_AUC, _UNFIT = "memorization_auc", "memorization_unfit"
BY_ROUND = (CHECKED_PARTICIPANTS, _RECORDS, _REPEATED, _AUC, _UNFIT)
"""The totals that status.evaluations keeps, so that one can choose an earlier model."""
_MOST_LINES = 5


def count_checked(training: Training, number: int) -> int:
    """How many participants have reported a check of the global model of the round `number`."""
    past = (one.metrics for one in training.status.evaluations or () if one.round == number)
    return max(0, int(next(past, {}).get(CHECKED_PARTICIPANTS, 0)))


def describe_rounds(training: Training) -> list[str]:
    """A line for each of the last checked models."""
    lines = []
    for past in training.status.evaluations or ():
        if not all(name in past.metrics for name in BY_ROUND):
            continue
        checked, records, repeated, auc, unfit = (past.metrics[name] for name in BY_ROUND)
        line = (
            f"round {past.round}: {describe_repeats(repeated, records)} "
            f"at {pluralize(int(checked), 'participant')}, mean AUC {auc:.2f}"
        )
        lines.append(f"{line}, but unfit at {unfit:.0f}" if unfit else line)
    return lines[-_MOST_LINES:]


def format_lines(training: Training, last: FederatedRound | None) -> Iterator[str]:
    """For a terminal. `last` adds the participants with the most repeated records."""
    if training.spec.memorization is None:
        return
    yield "\nDoes the model repeat training records? (An AUC of 0.5 is chance.)"
    yield from (f"  {line}" for line in describe_rounds(training) or ["no figures were reported"])
    tasks = last.status.evaluation if last else ()
    found = {task.name: one for task in tasks if (one := Memorization.from_metrics(task.metrics))}
    for name in sorted(found, key=lambda name: -found[name].repeated)[:_MOST_LINES]:
        yield f"    {name}: {found[name].summarize()}"
    if any(one.repeated or one.tells_records_apart for one in found.values()):
        yield "Each owner can read its passages with `fedtrain site passages`."
        yield MEMORIZATION_REMEDIES
