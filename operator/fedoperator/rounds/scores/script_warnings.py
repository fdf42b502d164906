"""Words the warnings that hosted tasks have reported about their script's habits.

A task reports only one reason, so the warnings of a training are collected from all its rounds.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from fedoperator.api.round import FederatedRound
from fedoperator.common.formatting import join_first
from fedoperator.rounds.scores import evaluation
from fedtrain.contract import SCRIPT_WARNINGS

_MAX_NAMES = 5
_SEE_LOG = "the task's log may have more warnings"


def detect(rnd: FederatedRound) -> dict[str, str]:
    """The round's messages by reason, once its model is published or its evaluation is over."""
    status = rnd.status
    names = defaultdict(set)
    if status.global_model is not None:
        for task in status.participants:
            names[task.reason].add(task.name)
    if evaluation.is_over(status):
        for task in status.evaluation:
            names[task.reason].add(task.name)
    messages = {}
    for reason, text in SCRIPT_WARNINGS.items():
        if reason in names:
            where = join_first(sorted(names[reason]), _MAX_NAMES)
            messages[reason] = f"round {rnd.spec.round}, at {where}: {text}; {_SEE_LOG}"
    return messages


def detect_latest(rounds: Iterable[FederatedRound]) -> dict[str, str]:
    """For each reason, the message of the last of `rounds` that has it."""
    messages: dict[str, str] = {}
    for rnd in rounds:
        messages |= detect(rnd)
    return messages


def detect_new(
    changed: Iterable[FederatedRound], before: Iterable[FederatedRound]
) -> Iterator[tuple[str, str]]:
    """(reason, message) of the warnings in `changed` rounds that are in none of `before`.

    `decide` sees only the latest rounds, so a warning that returns after them is given again.
    """
    messages = detect_latest(changed)
    known = detect_latest(before) if messages else {}
    return ((reason, text) for reason, text in messages.items() if reason not in known)
