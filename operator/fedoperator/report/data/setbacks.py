"""Lists the tasks that were lost, are waiting or were retried, for `describe` and the page."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.rounds.attempts import last_failure
from fedoperator.verdicts import attendance
from fedoperator.verdicts.attendance import Absence
from fedtrain.contract import Role


def list_setbacks(training: Training, rounds: Iterable[FederatedRound]) -> Iterator[Absence]:
    """The missing updates of each round, and then the other tasks that have not gone smoothly."""
    for rnd in rounds:
        yield from attendance.list_absences(training.spec, rnd)
        for role, task in rnd.status.tasks():
            is_waiting = task.is_open and not training.status.terminal
            if task.is_lost:
                is_at_fault = task.state != "Dropped" or task.last_failure
                if role is Role.EVALUATE or (is_at_fault and role is not Role.TRAIN):
                    yield attendance.judge_task(rnd, task, role)
            elif is_waiting and task.reason:
                yield replace(attendance.judge_task(rnd, task, role), kind="waiting")
            elif task.last_failure:
                failure = last_failure.read(task, training.spec.by_name)
                outcome = "failed" if task.is_open else "retried"
                yield replace(
                    attendance.judge_task(rnd, task, role),
                    name=failure.participant or task.name,
                    kind="waiting" if is_waiting else outcome,
                    reason=failure.reason or "Failed",
                    message=failure.message,
                )
