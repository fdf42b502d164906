"""Starts a trial for each request in a consent's spec.check, and writes its status.check."""

import contextlib
import functools
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime

from fedoperator.api.consent import CheckRequest, ConsentSpec
from fedoperator.api.consent_status import CheckReport
from fedoperator.common.errors import UsageError
from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import Offer
from fedoperator.sites.agent.check.trial import Candidate, Tools, Trial
from fedoperator.sites.records.consent.coverage import (
    Consent,
    consent_name,
    find_blockers,
    is_expired,
)
from fedoperator.sites.records.trial import files
from fedtrain.contract import Role

_SWEEP_INTERVAL = 600.0
_WITHDRAWN = "the owner has withdrawn the trial"


@dataclass(slots=True)
class Checks:
    """The site's trials, at most one for each consent. All collections are keyed by its name.

    Args:
        _tasks: The tasks that the gateway lists now.
        _last: The last task that it listed, which can be tried after a deadline has withdrawn it.
        _trains: The uid of the training for which the participant has had other work than
            evaluating.
    """

    _running: dict[str, Trial] = field(default_factory=dict)
    _tasks: dict[str, OfferedTask] = field(default_factory=dict)
    _last: dict[str, OfferedTask] = field(default_factory=dict)
    _trains: dict[str, str] = field(default_factory=dict)
    _swept_at: float | None = None

    @property
    def offers(self) -> list[Offer]:
        """The tasks of all trials. They are not the coordinator's, and are never uploaded."""
        return [offer for trial in self._running.values() for offer in trial.offers]

    @property
    def is_running(self) -> bool:
        return bool(self._running)

    def owns(self, offer_id: str) -> bool:
        return any(offer.id == offer_id for offer in self.offers)

    def poll(self, tools: Tools, tasks: Iterable[OfferedTask], log: Callable[[str], None]) -> bool:
        """Advance all trials, and return whether to poll again right away. Raises ClusterError."""
        if self._swept_at is None:
            files.remove_leftovers(tools.folder)
        if self._swept_at is None or time.monotonic() - self._swept_at > _SWEEP_INTERVAL:
            files.remove_old_details(tools.folder)
            self._swept_at = time.monotonic()
        self._remember(tasks)
        consents, changed = tools.consents.read_all(), False
        for name, consent in consents.items():
            if consent is None or name in self._running:
                continue
            request, report = consent.spec.check, consent.status.check
            is_open = report is not None and report.state == "Running"
            if request is not None and (report is None or report.id != request.id or is_open):
                find_task = functools.partial(self._find, name, request)
                self._running[name] = Trial(name, request, tools, find_task)
                log(f"checking {name} at its owner's request")
            elif report is not None and is_open:
                _close_report(name, report, tools)
        for name in list(self._running):
            changed |= self._advance(name, consents.get(name), tools, log)
        return changed

    def _advance(
        self, name: str, consent: Consent | None, tools: Tools, log: Callable[[str], None]
    ) -> bool:
        trial = self._running[name]
        before = trial.report
        is_wanted = consent is not None and consent.spec.check == trial.request
        if not is_wanted:
            trial.stop_reason = _WITHDRAWN
        elif is_expired(trial.request.allow, datetime.now(UTC)):
            trial.stop_reason = "the request has expired"
        if before.state == "Running" and (end := trial.advance()) is not None:
            why = f": {end.reason}" if end.reason else ""
            log(f"the trial of {name} has {end.state.lower()}{why}")
        if is_wanted and consent is not None and consent.status.check != trial.report:
            try:
                tools.consents.update_status(name, check=trial.report)
            except UsageError:  # the owner has just broken the consent, which ends the trial
                return False
        if trial.report.state != "Running":
            del self._running[name]
        return trial.report != before

    def _remember(self, tasks: Iterable[OfferedTask]) -> None:
        """Choose one task of each participant, preferring its newest one to train."""
        listed = [(task.offer, task) for task in tasks if task.offer is not None]
        # A key holder's task runs no script, and has neither a global nor a base model.
        listed = [(offer, task) for offer, task in listed if offer.task.role is not Role.OPEN]
        listed.sort(key=lambda pair: _rank(*pair))
        self._tasks = {consent_name(offer): task for offer, task in listed}
        self._last |= self._tasks
        for offer, _ in listed:
            if offer.task.role is not Role.EVALUATE:
                self._trains[consent_name(offer)] = offer.task.uid

    def _find(self, name: str, request: CheckRequest) -> Candidate | None:
        """The participant's task, if the request covers it."""
        task = self._last.get(name)
        if task is None or (offer := task.offer) is None:
            return None
        confirmed = Consent(name=name, spec=ConsentSpec(allow=request.allow))
        if find_blockers(confirmed, offer, datetime.now(UTC)):
            return None
        trains = self._trains.get(name) == offer.task.uid and not request.allow.only_evaluates
        role = Role.TRAIN if trains else Role.EVALUATE
        return Candidate(task=task, offer=offer, role=role, live=name in self._tasks)


def _close_report(name: str, report: CheckReport, tools: Tools) -> None:
    """Correct the status of a trial that has ended after its request was withdrawn."""
    stopped = CheckReport(id=report.id, state="Stopped", reason="Withdrawn", message=_WITHDRAWN)
    with contextlib.suppress(UsageError):  # the owner has just broken the consent
        tools.consents.update_status(name, check=stopped)


def _rank(offer: Offer, task: OfferedTask) -> tuple[bool, bool, int, int]:
    spec = offer.task
    return not task.is_finished, spec.role is Role.TRAIN, spec.round, spec.attempt
