"""The operator's connection to a hub (`fedtrain.hub.server`), which hands tasks to resident pods.

The controller and `fedtrain run` both use it. A background thread keeps the connection open and
stores the hub's reports. On every reconnect the operator resends all tasks and the hub resends all
reports, so a broken connection loses nothing.
"""

import json
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import astuple, replace
from datetime import UTC, datetime
from typing import Any

from fedoperator.resources.task_result import TaskResult
from fedoperator.rounds.attempts import result_parsing
from fedoperator.rounds.observed import AttemptKey, HubReport, WorkloadState
from fedoperator.rounds.plan import Plan
from fedtrain import contract
from fedtrain.hub import client

MAX_BYTES_PER_SECOND = 8 * 1024 * 1024
"""Rate limit on reads from one hub, so that it cannot delay other trainings."""

MAX_SENDERS = 2048
"""Senders per training whose reports are kept; beyond that, the oldest is dropped. This covers
1,000 participants, 1,000 removed ones, an evaluator, the key holders' openers and the hub."""

_MAX_ID_LENGTH = 128


class HubClient(client.HubClient):
    """The connection to the hub at one address. Its thread calls `on_report` for new reports."""

    def __init__(
        self, address: tuple[str, int], token: str, on_report: Callable[[], None] = lambda: None
    ) -> None:
        self.problem = ""
        """Why the connection has failed; empty while it is up."""
        self.synced_at: datetime | None = None
        """When the hub first finished sending all its reports."""
        self.started_at = time.monotonic()
        self._broken_at: float | None = None
        self._token = token
        self._on_report = on_report
        self._reports: dict[str, dict[str, HubReport]] = {}
        """`contract.resident_name` → task ID → latest report."""
        self._lock = threading.Lock()  # guards `_reports`; never held while waiting for the hub
        self._last_sent: Mapping[str, Any] = {}
        self._synced = threading.Event()
        super().__init__(address)

    def reports(self) -> tuple[HubReport, ...]:
        with self._lock:
            return tuple(r for reports in self._reports.values() for r in reports.values())

    def wait_for_sync(self, seconds: float) -> bool:
        """Wait up to `seconds` for the hub to send all its reports; return whether it has."""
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
            "open": [contract.format_task_id(*astuple(key)) for key in plan.uploads],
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
                resident: {
                    n: reports[n] for n in contract.select_retained_tasks(reports, tasks, oldest)
                }
                for resident, reports in self._reports.items()
            }
            self._reports = {
                resident: reports for resident, reports in remaining.items() if reports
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
            report = _parse_report(name, entry, now)
            if report is not None:
                with self._lock:
                    changed |= self._store_report(name, report)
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
        reports = self._reports.setdefault(new.key.resident, {})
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


def _parse_report(task_id: str, entry: Mapping[str, Any], since: datetime) -> HubReport | None:
    """Parse the hub's report on one task; None if it is invalid."""
    try:
        key = AttemptKey(*contract.parse_task_id(task_id))
        state, job_uid = WorkloadState(entry["state"]), str(entry["carrier"])
    except KeyError, TypeError, ValueError:
        return None
    if len(task_id) > _MAX_ID_LENGTH or len(job_uid) > _MAX_ID_LENGTH:
        return None
    outcome, result = TaskResult(state), entry.get("result")
    if state is WorkloadState.FAILED:
        code = entry["exit"] if isinstance(entry.get("exit"), int) else None
        reason, message = str(entry.get("reason") or ""), str(entry.get("message") or "")
        outcome = TaskResult.from_exit_code(code, reason[:80], message[:2048])
    return HubReport(
        key=key,
        job_uid=job_uid,
        state=state,
        since=since,
        failure=outcome.failure,
        problem=outcome.problem,
        result=result_parsing.trim_result(
            key.role, result if isinstance(result, Mapping) else None
        ),
        expired=entry.get("expired") is True,
    )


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
