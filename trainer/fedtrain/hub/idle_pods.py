"""Finds the resident pods that had no task for too long, so that the hub tells them to stop."""

from collections.abc import Mapping
from typing import Any

from fedtrain.contract import parse_task_id

GRACE_SECONDS = 60.0
"""Seconds that a script has to end by itself, after the hub told its pod to stop."""

Pod = tuple[str, str]
"""A resident pod, as (participant's name, UID of the participant's Job).

A pod can report a false UID, but only the name of its own participant.
"""


class IdlePods:
    """Tracks the pods without a task; `stopping` holds the time when each was told to stop."""

    def __init__(self) -> None:
        self.stopping: dict[Pod, float] = {}
        self._since: dict[Pod, float] = {}

    def expire(
        self,
        reports: Mapping[str, Mapping[str, Any]],
        tasks: Mapping[str, Mapping[str, Any]],
        timeout: float | None,
        now: float,
    ) -> list[str]:
        """Choose the pods to stop; return the last task of each pod that was told to stop 60 s ago.

        reports, tasks: reports and tasks by task id, each with the pod's "carrier". timeout:
        seconds without a task after which a pod stops, or None for no limit.
        """

        def pod(task: str, entry: Mapping[str, Any]) -> Pod:
            return parse_task_id(task)[2], str(entry["carrier"])

        last = {pod(task, entry): task for task, entry in reports.items()}
        busy = {pod(task, entry) for task, entry in reports.items() if entry["state"] == "Ready"}
        busy |= {pod(task, entry) for task, entry in tasks.items() if task not in reports}
        # Leave out the tasks that the hub does itself, because these tasks have no participant.
        idle = [one for one in last if one not in busy and one[0]]
        self._since = {one: self._since.get(one, now) for one in idle}
        self.stopping = {one: at for one, at in self.stopping.items() if one in last}
        for one, since in self._since.items():
            if timeout is not None and now - since >= timeout:
                self.stopping.setdefault(one, now)
        return [last[one] for one, at in self.stopping.items() if now - at >= GRACE_SECONDS]
