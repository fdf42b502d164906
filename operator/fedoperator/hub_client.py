"""The operator's end of the connection to a hub, which hands tasks to resident pods;
`fedtrain.hub.server` is the hub's end.

The operator on a cluster and `fedtrain run` both use this module. A thread keeps the connection
open and stores the hub's reports, which the operator can read at any time. At the start of each
connection, the operator sends all tasks of `Plan.dispatch`, and the hub sends all reports. A broken
connection therefore loses no task and no report.
"""

import json
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from fedoperator.resources import job_status
from fedoperator.rounds import result_parsing
from fedoperator.rounds.observed import HubReport
from fedoperator.rounds.plan import Plan
from fedtrain import contract
from fedtrain.hub.client import HubClient as Call

MAX_BYTES_PER_SECOND = 8 * 1024 * 1024
"""Maximum number of bytes that the operator reads from one hub in a second. The operator reads
further bytes later, so that one hub does not delay the reconciliation of other trainings."""

MAX_SENDERS = 2048
"""Maximum number of senders in one training whose reports the operator keeps. 2,048 senders are
enough for 1,000 participants, 1,000 removed participants, an evaluator and the hub. If more senders
report, the operator drops the reports of the oldest sender."""


class HubClient(Call):
    """The connection to one hub at a fixed address; another hub needs another Link.

    news: a function that the link's thread calls whenever the hub has sent a new report.
    """

    def __init__(
        self, address: tuple[str, int], token: str, on_report: Callable[[], None] = lambda: None
    ) -> None:
        self.problem = ""
        """A sentence that says why the connection to the hub has failed; empty while the hub is
        connected."""
        self.synced_at: datetime | None = None
        """Time at which the hub had sent all its reports for the first time, or None before
        that."""
        self.started_at = time.monotonic()
        self._broken_at: float | None = None
        """Time since which the connection to the hub is broken, or None while the hub is
        connected."""
        self._token = token
        self._on_report = on_report
        self._reports: dict[str, dict[str, HubReport]] = {}
        """Participant → ID of a task → the last report about the task."""
        self._lock = threading.Lock()
        """Lock for the hub's stored reports. No thread holds the lock while that thread waits for
        the hub."""
        self._last_sent: Mapping[str, Any] = {}
        self._synced = threading.Event()
        super().__init__(address)

    def reports(self) -> tuple[HubReport, ...]:
        """The hub's stored reports about the tasks of all participants."""
        with self._lock:
            return tuple(r for reports in self._reports.values() for r in reports.values())

    def wait_for_sync(self, seconds: float) -> bool:
        """Wait up to `seconds` until the hub has sent all its reports to the operator. Returns
        whether the hub has sent all its reports."""
        return self._synced.wait(seconds)

    def is_lost(self) -> bool:
        """Whether the connection to the hub has been broken for more than HUB_SILENCE seconds."""
        broken = self._broken_at
        return broken is not None and time.monotonic() - broken > contract.HUB_SILENCE

    def send_tasks(self, plan: Plan) -> None:
        """Send the current tasks to the hub if they have changed."""
        tasks = {
            contract.task_id(w.task): {
                "carrier": w.job_uid or "",
                "task": contract.encode_task(w.task),
            }
            for w in plan.dispatch
        }
        message = {
            "tasks": tasks,
            "idleTimeout": plan.idle_timeout,
            "round": plan.status.round,
            "over": plan.shutdown,
        }
        if message == self._last_sent:
            return
        self._last_sent = message
        oldest = plan.status.round - 2
        with self._lock:
            remaining = {
                participant: {
                    n: reports[n] for n in contract.select_retained_tasks(reports, tasks, oldest)
                }
                for participant, reports in self._reports.items()
            }
            self._reports = {
                participant: reports for participant, reports in remaining.items() if reports
            }
        self.send([message])

    def read_token(self) -> bytes:
        return self._token.encode()

    def on_disconnect(self, why: str) -> None:
        self.problem = f"the hub at {self.address[0]}:{self.address[1]}: {why}"
        self._broken_at = self._broken_at or time.monotonic()

    def on_message(self, text: bytes) -> None:
        time.sleep(len(text) / MAX_BYTES_PER_SECOND)
        now, changed, message = datetime.now(UTC), False, _parse_message(text)
        for name, entry in (message.get("reports") or {}).items():
            report = job_status.parse_hub_report(name, entry, now)
            if report is not None:
                result = result_parsing.trim_result(report.key.role, report.result)
                with self._lock:
                    changed |= self._store_report(name, replace(report, result=result))
        if "reports" in message and not message.get("more"):
            self.problem = ""
            changed |= self._broken_at is not None
            self._broken_at = None
            if not self._synced.is_set():
                self.synced_at, changed = now, True
                self._synced.set()
        if changed:
            self._on_report()

    def _store_report(self, task_id: str, new: HubReport) -> bool:
        """Store a report of the hub. Returns whether the report is new."""
        reports = self._reports.setdefault(new.key.participant, {})
        if len(self._reports) > MAX_SENDERS:
            del self._reports[next(iter(self._reports))]
        old = reports.get(task_id)
        if old is not None and replace(new, since=old.since) == old:
            return False
        reports.pop(task_id, None)
        reports[task_id] = new
        if len(reports) > contract.HUB_REPORTS_EACH:
            del reports[next(iter(reports))]
        return True


def _parse_message(text: bytes) -> Mapping[str, Any]:
    """Parse a message of a hub. Raises ValueError."""
    try:
        message = json.loads(text)
        # UTF-8 cannot express half a surrogate pair; a question mark replaces it, as in a
        # termination message.
        if b"\\u" in text:
            whole = json.dumps(message, ensure_ascii=False)
            message = json.loads(whole.encode("utf-8", "replace"))
    except RecursionError:
        raise ValueError("a message is nested too deeply") from None
    if not isinstance(message, dict) or not isinstance(message.get("reports") or {}, dict):
        raise ValueError("the message is not in the format of a hub")
    return message
