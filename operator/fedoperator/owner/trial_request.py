"""Asks a site's agent for a trial through the consent, from a terminal or from the web page."""

import secrets
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from http import HTTPStatus

from fedoperator.api.base import parse_duration
from fedoperator.api.consent import CheckReport, CheckRequest, ConsentSpec
from fedoperator.client.kube import ApiError
from fedoperator.common.errors import UsageError
from fedoperator.owner.answer import Store
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.folder import ConsentFolder

_DOWNLOAD_TIME = timedelta(hours=12)
"""How much longer than its two tasks a request stays valid, because a base model may be large."""
_ANSWER_SECONDS = 60.0  # for the agent's first report
_ATTEMPTS = 10


@dataclass(slots=True)
class TrialRequest:
    """A request in spec.check of the consent `name`. Whoever starts it must withdraw it, also after
    the trial has ended. Methods raise UsageError."""

    consents: Store
    name: str
    request: CheckRequest
    _started: float = 0.0

    def start(self) -> None:
        _replace_request(self.consents, self.name, self.request)
        self._started = time.monotonic()

    def withdraw(self) -> None:
        _replace_request(self.consents, self.name, None, only=self.request.id)

    def read_report(self) -> CheckReport | None:
        """The progress or the outcome, or None until the agent begins. Raises UsageError once it is
        clear that no outcome will come."""
        consent, request = self.consents.read(self.name), self.request
        if consent.spec.check is None or consent.spec.check.id != request.id:
            raise UsageError("the check was stopped by a refusal, another check or an edit")
        report = consent.status.check
        if report is None or report.id != request.id:
            report = None
            if time.monotonic() - self._started > _ANSWER_SECONDS:
                raise UsageError("the agent has not begun the check; make sure that it is running")
        elif report.state != "Running":
            return report
        if _has_stopped_agent(self.consents):
            raise UsageError("the agent has stopped; start it, and run the check again")
        if request.allow.until is not None and datetime.now(UTC) > request.allow.until:
            raise UsageError("the check has not ended in time; see the agent's log")
        return report


def find_expiry(time_limit: str) -> datetime:
    """When a request for a trial expires that is made now."""
    return datetime.now(UTC) + _DOWNLOAD_TIME + 2 * parse_duration(time_limit)


def prepare(
    consents: Store, consent: Consent, spec: ConsentSpec, time_limit: str, *, share: bool = False
) -> TrialRequest:
    """A request to try what `spec` allows. Raises UsageError unless an agent can run the trial."""
    if isinstance(consents, ConsentFolder) and _has_stopped_agent(consents):
        out = consents.folder.parent
        raise UsageError(f"no agent is running in {out}; start it with `fedtrain site run`")
    if consent.status.context is None:
        # It would take spec.check for a mistake in the consent, and stop the training's tasks.
        raise UsageError(
            "this request was recorded by an agent that cannot run checks; upgrade and restart "
            "the agent, and wait for the coordinator's next offer"
        )
    assert spec.allow is not None
    request = CheckRequest(
        id=f"check-{secrets.token_hex(8)}",
        allow=spec.allow,
        give=spec.give,
        time_limit=time_limit,
        share=share,
    )
    return TrialRequest(consents, consent.name, request)


def stop(consents: Store, name: str) -> None:
    """Stop the consent's trial, whoever has requested it. Raises UsageError."""
    _replace_request(consents, name, None)


def _has_stopped_agent(consents: Store) -> bool:
    return isinstance(consents, ConsentFolder) and not RunDir(consents.folder.parent).is_locked


def _replace_request(
    consents: Store, name: str, request: CheckRequest | None, only: str | None = None
) -> None:
    """Write spec.check; with `only`, just if it still has that id. On a cluster, this also admits
    the trial's image and claims, or ends their admission."""
    for attempt in range(1, _ATTEMPTS + 1):
        try:
            spec = consents.read(name).spec
        except UsageError:
            if only is None:
                raise
            return  # a deleted or invalid consent requests nothing
        if only is not None and (spec.check is None or spec.check.id != only):
            return
        try:
            consents.save(name, spec.model_copy(update={"check": request}))
            return
        except ApiError as error:  # the agent has just written the status
            if error.status != HTTPStatus.CONFLICT or attempt == _ATTEMPTS:
                raise
