"""The tasks that a process does one after the other, and its reports to the hub."""

import os
from collections.abc import Iterator
from concurrent import futures
from pathlib import Path

from fedtrain.contract import (
    HUB_SILENCE,
    OUTCOME_ENV,
    LogMark,
    ParticipantTask,
    Role,
    parse_result,
    task_id,
)
from fedtrain.distributed.collective import Ranks
from fedtrain.hub import pod_copy, resident_client
from fedtrain.supervisor import outcome, roster_report, task_warnings


class TaskSource:
    """The tasks of a process: the task in its environment, and, in a resident pod, the hub's tasks.

    Each rank waits for its next task on a connection of its own, outside of collectives. After
    every rank has received a task, all ranks agree on the next task.
    """

    def __init__(self, root: Path, first: ParticipantTask, ranks: Ranks) -> None:
        self.root, self._first = root, first
        self._ranks = ranks
        self._hub = resident_client.connect(root, first)
        self._received: ParticipantTask | None = first
        """The last task that the hub sent to this rank, or None if there are no more tasks."""
        self._done = {task_id(first)}
        self._sender = futures.ThreadPoolExecutor(1)
        self._delivery: futures.Future[None] | None = None

    @property
    def is_resident(self) -> bool:
        """Whether the hub may send more tasks after the first task."""
        return self._hub is not None

    def has_news(self) -> bool:
        """Whether this rank must stop any work between tasks; it does not wait."""
        return self._hub is not None and self._hub.has_news()

    def tasks(self) -> Iterator[ParticipantTask]:
        task: ParticipantTask | None = self._first
        while task is not None:
            _mark_log(task)
            if self._hub is not None and self._ranks.rank == 0:
                self._hub.report_ready(task)
            yield task
            if self._hub is not None:
                pod_copy.push(task)  # so that every rank waits for the hub outside of collectives
            if self._delivery is not None:
                self._delivery.result()
            task = self._next_task()

    def report_done(self, task: ParticipantTask, receipt: str) -> None:
        def deliver(hub: resident_client.ResidentClient) -> None:
            pod_copy.push(task)
            hub.report_done(task, roster_report.add_terms(task.role, result))

        outcome.mark_published()
        if self._hub is not None and self._ranks.rank == 0:
            result = parse_result(task.role, receipt, self.root / task.output)
            result = task_warnings.collect(result, os.environ.get(OUTCOME_ENV))
            # The other ranks may go on to a collective, which must not wait out a lost hub.
            self._delivery = self._sender.submit(deliver, self._hub)
            futures.wait([self._delivery], HUB_SILENCE)

    def _next_task(self) -> ParticipantTask | None:
        """Wait until the hub has given this rank a task, and return the task of rank 0.

        All ranks do the task of rank 0. This rank may have received another task, because the hub
        may withdraw a task while a connection is broken.
        """
        if self._hub is None:
            return None
        while self._received is not None and task_id(self._received) in self._done:
            self._received = self._hub.next_task()
        if self._received is not None:
            pod_copy.pull(self._received)
        task: ParticipantTask | None = self._ranks.broadcast(self._received)
        if task is None:
            self._hub.close()
        else:
            self._done.add(task_id(task))
            if self._ranks.rank == 0:
                pod_copy.discard_earlier(task)
            if self._received is not None and _supersedes(task, self._received):
                self._done.add(task_id(self._received))
        return task


def _mark_log(task: ParticipantTask) -> None:
    """Mark the beginning of a task in each node's log.

    The mark goes to standard output, because the launcher relays standard error, which the script's
    first `print` could therefore overtake, and quotes its last line as the cause of a failure.
    """
    if os.environ.get("LOCAL_RANK", "0") == "0":
        print(LogMark(task.role, task.round, task.attempt).format(), flush=True)


def _supersedes(task: ParticipantTask, other: ParticipantTask) -> bool:
    """Whether `task` replaces `other`: a participant has only one training task, the latest."""
    both = task.role is other.role is Role.TRAIN
    return both and (other.round, other.attempt) < (task.round, task.attempt)
