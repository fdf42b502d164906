"""The agent's loop: does the work that the gateway offers to the site.

The main thread decides the next steps, and starts and ends processes or Jobs. Requests run in
threads of the client. The agent's state is in files or in the cluster's objects, so a restarted
agent can continue from there.
"""

import functools
import json
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NoReturn, TypeVar

from fedoperator.api.consent import ConsentSpec
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import format_bytes
from fedoperator.kube import errors
from fedoperator.resources.site_protocol import Offer, Progress
from fedoperator.rounds.observed import Problem, WorkloadStatus
from fedoperator.runtime.run_directory import RunDir
from fedoperator.runtime.signals import Signals
from fedoperator.sites.agent import nofollow, offer_list, privacy_ledgers, status_lines, storage
from fedoperator.sites.agent.offer_list import OfferedTask
from fedoperator.sites.agent.output import Output
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.runner.base import ConsentDecision, ConsentStore, Runner
from fedoperator.sites.agent.steps import UPLOADED, Action, TaskState, next_step
from fedoperator.sites.agent.terminal import Terminal
from fedoperator.sites.agent.transport import base_models, transfers
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import (
    GatewayRejected,
    GatewayUnavailable,
    KeyRefused,
    RequestCancelled,
    SecondAgent,
)
from fedoperator.sites.agent.transport.responses import Response, read_json
from fedoperator.sites.agent.transport.transfers import Transfers
from fedoperator.sites.consent import Consent, consent_name
from fedtrain.contract import Role

POLL_INTERVAL = 1.0
"""Seconds between two looks at the owner's consents."""
RETRY_DELAY = 30.0
"""Seconds until the agent repeats a request that was refused, or that failed at this site."""
_COUNT_RETRY_DELAY = 5.0
"""Seconds until the agent tries again to count an output."""
_BUSY_POLL_INTERVAL = 0.01
"""Seconds between two calls of `Agent.poll` while each call starts or ends processes."""
_GONE = 410
"""HTTP status with which the gateway says that the coordinator no longer wants the work."""
_GATEWAY, _QUESTION, _CLUSTER = "gateway", "question", "cluster"
"""Names under which `PendingRequests` and `Terminal` know the request for work, the question to the owner
of the data, and the cluster's API server."""
_SECOND_AGENT = "twin"
"""Topic of the message that the gateway has refused a second agent."""

_JSON = {"Content-Type": "application/json"}

T = TypeVar("T")


@dataclass(slots=True, kw_only=True)
class Agent:
    """Does the work that the gateway offers to one site.

    introduction: what the coordinator must do if the gateway does not know the site; empty after
    the agent has printed it. mark: a hash of the site's work, from the gateway's last answer. work:
    id → each piece of work in the gateway's last answer. Before the first answer, `work` is None,
    and the agent only ends work that the owner no longer allows. reported: id of each piece of work
    → the last progress that the gateway has confirmed. troubles: id of a piece of work → why a
    transfer of its files failed, or why its Job was refused. refusal: the gateway's message that
    the site has another agent, or "". fetched: ids of the work for which this agent has downloaded
    a model or a set of updates. verified: uid of a training and digest of its base model → the
    stamps of the kept files when they last had this digest.
    """

    folder: RunDir
    runner: Runner
    client: GatewayClient
    consents: ConsentStore
    terminal: Terminal
    requests: PendingRequests
    transfers: Transfers
    registration_hint: str = ""
    cursor: str = ""
    tasks: dict[str, OfferedTask] | None = None
    reported: dict[str, Progress] = field(default_factory=dict)
    problems: dict[str, Problem] = field(default_factory=dict)
    duplicate_error: str = ""
    fetched: set[str] = field(default_factory=set)
    verified: dict[tuple[str, str | None], base_models.FileStats] = field(default_factory=dict)

    def run(self, signals: Signals) -> None:
        """Work until a signal asks to stop. Raises Refused if the site has another agent."""
        while not signals.received:
            signals.wait(_BUSY_POLL_INTERVAL if self.poll() else POLL_INTERVAL)

    def poll(self) -> bool:
        """Do the next step of each piece of work. Returns whether the agent must call `poll` again
        at once."""
        try:
            self.requests.run_callbacks()
            self._request_offers()
            changed = self.runner.poll()
            self._stop_tasks_without_consent()
            if self.duplicate_error:
                self._exit_as_duplicate()
            if self.tasks is not None:
                children, newest = self.runner.statuses(), _newest_offer_ids(self.tasks.values())
                for offer_id in sorted(self.tasks.keys() | children.keys()):
                    work = self.tasks.get(offer_id)
                    changed |= self._advance_task(
                        offer_id, work, children.get(offer_id), offer_id in newest
                    )
        except errors.ClusterError as error:  # the agent tries again after LOOK seconds
            self.terminal.set_status(_CLUSTER, f"waits for the cluster's API server: {error}")
            return False
        self.terminal.set_status(_CLUSTER, "")
        return changed

    def _stop_tasks_without_consent(self) -> None:
        """End running work that the owner no longer allows. This does not depend on the gateway,
        which may be away, refuse the site's key, or have changed the offer."""
        now = datetime.now(UTC)
        for offer_id, child in self.runner.statuses().items():
            is_running = not (child.finished or child.deleting)
            if is_running and not self.runner.is_allowed(child, self.consents, now):
                self.terminal.log(escape.line(f"ends {offer_id}: the consent no longer allows it"))
                self.runner.stop(child)

    def _exit_as_duplicate(self) -> NoReturn:
        """End all work and raise Refused, because the site has another agent. Jobs would otherwise
        outlive this agent, with nobody to compare them with their consents."""
        for child in self.runner.statuses().values():
            if not child.finished:
                self.runner.stop(child)
        raise UsageError(
            f"{self.duplicate_error}; stop one of the two, or give each its own name and key"
        )

    def _request_offers(self) -> None:
        """Ask the gateway for the site's work. The gateway answers as soon as the site's work has
        changed, or after 25 s."""
        if self.requests.can_start(_GATEWAY) and not self.duplicate_error:
            query = {"after": self.cursor} if self.cursor else None
            future = self.client.start_request("GET", "offers", query=query, read=_parse_offers)
            self._track_request(_GATEWAY, future, self._handle_offers)

    def _handle_offers(self, response: tuple[str, dict[str, OfferedTask], str]) -> None:
        """Store the list of work from the gateway's answer, and delete the files of work that the
        answer does not name."""
        ended = {offer_id for offer_id, work in (self.tasks or {}).items() if work.is_finished}
        self.cursor, self.tasks, second_agent = response
        self.terminal.set_status(_GATEWAY, f"connected to the gateway as {self.client.site}")
        if second_agent:
            message = f"the gateway refused a second agent with this site's key at {second_agent}"
            self.terminal.set_status(
                _SECOND_AGENT, f"{message}; if it is not yours, replace the key"
            )
        offers = [work.offer for work in self.tasks.values() if work.offer]
        storage.remove_unneeded(self.folder, offers)
        base_models.remove_abandoned(self.folder, offers)
        self.reported = {
            offer_id: last for offer_id, last in self.reported.items() if offer_id in self.tasks
        }
        self.problems = {
            offer_id: why for offer_id, why in self.problems.items() if offer_id in self.tasks
        }
        self.fetched &= self.tasks.keys()
        self.terminal.retain_topics(self.tasks.keys() | {_GATEWAY, _CLUSTER, _SECOND_AGENT})
        for offer_id, work in self.tasks.items():
            if (
                offer_id in ended and not work.is_finished
            ):  # a restored coordinator has forgotten the result
                self.reported.pop(offer_id, None)
            if work.state == "Ready":
                self.reported.setdefault(offer_id, Progress(state="Ready"))

    def _advance_task(
        self, offer_id: str, work: OfferedTask | None, child: WorkloadStatus | None, is_newest: bool
    ) -> bool:
        """Do the next step for a piece of work. is_newest: whether the owner of the data sees the
        request of this work in the consent, not a newer request. Returns whether the agent must
        call `poll` again at once."""
        offer = None if work is None else work.offer
        decision = ConsentDecision()
        if offer is not None:
            decision = self.consents.check(offer, datetime.now(UTC), is_newest=is_newest)
        has_base = offer is None or child is not None or self._has_base_model(offer, decision)
        state = TaskState(
            offered=work,
            violations=decision.violations,
            unmet=decision.unmet,
            is_refused=decision.is_final,
            has_model=has_base and (offer is None or child is not None or self._has_model(offer)),
            workload=child,
            reported=self.reported.get(offer_id),
            problem=self.problems.get(offer_id),
        )
        step = next_step(state)
        command = "" if offer is None else self.consents.answer_command(offer)
        self.terminal.set_status(
            offer_id, status_lines.format_status(offer_id, state, step, command)
        )
        if step.progress is not None and step.progress != state.reported:
            self._report_progress(offer_id, step.progress)
            if offer is not None and step.progress.reason in storage.DAMAGED_MODEL_REASONS:
                storage.remove_model(self.folder, offer)  # the next attempt fetches the model again
            if offer is not None and step.progress.state == "Failed":
                # The cause may be damage to the base model that its stamps do not show.
                self.verified.pop((offer.task.uid, offer.task.base), None)
        if decision.violations or offer is None:
            self.transfers.cancel_upload(offer_id)
        if step.action is Action.END and child is not None:
            self.runner.stop(child)
            return child.finished
        if offer is None or work is None or decision.consent is None:
            return False
        spec = decision.consent.spec
        if step.action is Action.START:
            return self._start_task(offer, decision.consent)
        if step.action is Action.FETCH and not has_base:
            self._ensure_base_model(offer, work.base_files)
        elif step.action is Action.FETCH:
            self._fetch_model(offer, work.files)
        elif step.action is Action.SEND:
            self._upload_output(offer, spec)
        elif step.action is Action.ASK:
            self._prompt_owner(offer)
        return False

    def _has_base_model(self, offer: Offer, decision: ConsentDecision) -> bool:
        """Whether the work needs no base model from the gateway, or the kept one is unchanged since
        the agent hashed it for this training."""
        if offer.base is None or decision.has_base_copy or offer.task.role is Role.OPEN:
            return True
        stats = self.verified.get((offer.task.uid, offer.base.digest))
        path = self.folder.root / base_models.subpath(offer.base.digest)
        try:
            return stats is not None and stats == base_models.stat_files(path)
        except OSError:  # the owner is removing the model
            return False

    def _has_model(self, offer: Offer) -> bool:
        """Whether the work's global model or set of updates is at the site.

        An offer has no digest of its set, and a restored coordinator reuses the names of sets, so a
        set counts only if it was fetched for this very work.
        """
        if offer.task.role is Role.OPEN and offer.id not in self.fetched:
            return False
        return storage.has_model(self.folder, offer)

    def _report_progress(self, offer_id: str, progress: Progress) -> None:
        """Report the progress of a piece of work to the gateway, unless the gateway knows it
        already."""
        if self.reported.get(offer_id) != progress and self.requests.can_start(offer_id):
            body = json.dumps(progress.to_document()).encode()
            future: Future[object] = self.client.start_request(
                "PUT", "offers", offer_id, headers=_JSON, body=body
            )
            self._track_request(
                offer_id, future, lambda _: self.reported.update({offer_id: progress})
            )

    def _start_task(self, offer: Offer, consent: Consent) -> bool:
        """Start the processes or the Job for an offer. Returns whether the work has started."""
        name = f"start {offer.id}"
        if not self.requests.can_start(name):
            return False
        try:
            storage.remove_key_holder_output(self.folder, offer)
            storage.make_folders(self.folder, offer)
            self.runner.start(offer, consent)
        except (errors.Refused, errors.NameTaken, nofollow.NotRegular) as error:
            self.terminal.log(
                escape.line(f"{status_lines.format_title(offer)} cannot start: {error}")
            )
            self.problems[offer.id] = Problem(reason="JobRefused", message=str(error))
            self.requests.delay(name, RETRY_DELAY)
            return False
        self.problems.pop(offer.id, None)
        return True

    def _fetch_model(self, offer: Offer, files: Mapping[str, int]) -> None:
        """Fetch the global model, unless another piece of work fetches it already."""

        def fetched(_: None) -> None:
            self.problems.pop(offer.id, None)
            self.fetched |= waiting

        name = storage.model_name(offer)
        if self.requests.can_start(name):
            offers = (work.offer for work in (self.tasks or {}).values() if work.offer)
            waiting = {one.id for one in offers if storage.model_name(one) == name}
            size = format_bytes(sum(files.values()))
            what = "the list of updates" if offer.task.role is Role.OPEN else "the global model"
            self.terminal.log(f"{status_lines.format_title(offer)} fetches {what}, {size}")
            self._track_request(name, self.transfers.fetch_model(offer, files), fetched, offer.id)

    def _ensure_base_model(self, offer: Offer, files: Mapping[str, int]) -> None:
        """Verify the kept base model, or fetch it, unless other work is doing so already."""
        base, title = offer.base, status_lines.format_title(offer)
        assert base is not None

        def provided(stats: base_models.FileStats | None) -> None:
            self.problems.pop(offer.id, None)
            if stats is None:
                self.terminal.log(f"{title} has removed a damaged copy of {base.hub}")
            else:
                self.verified[offer.task.uid, base.digest] = stats

        name = base_models.subpath(base.digest)
        if not self.requests.can_start(name):
            return
        if (self.folder.root / name).exists():
            self.terminal.log(f"{title} checks the kept base model {base.hub}")
            self._track_request(name, self.transfers.verify_base(base), provided, offer.id)
        else:
            size = format_bytes(base.size)
            self.terminal.log(f"{title} fetches the base model {base.hub}, {size}")
            self._track_request(name, self.transfers.fetch_base(offer, files), provided, offer.id)

    def _upload_output(self, offer: Offer, spec: ConsentSpec) -> None:
        """Count the output in the consent's status, and only then begin to send it."""

        def sent(_: None) -> None:
            self.terminal.log(
                f"{status_lines.format_title(offer)} sent {format_bytes(output.size)}"
            )
            self.reported[offer.id] = UPLOADED

        if not self.requests.can_start(offer.id):
            return
        if (problem := privacy_ledgers.check_upload(self.folder, offer, spec.give)) is not None:
            self.problems[offer.id] = problem
            return
        metrics = None if spec.leaves is None else spec.leaves.metrics
        try:
            path = storage.output_folder(self.folder, offer)
            output = Output.read(self.folder.exchange, path, offer, metrics)
        except (OSError, ValueError) as error:
            self.problems[offer.id] = transfers.classify_error(error)
            return
        try:
            self.consents.count_upload(offer, output.size, datetime.now(UTC))
        except (UsageError, OSError) as error:
            why = f"its output cannot be counted in the consent: {error}"
            self.terminal.log(
                escape.line(f"{status_lines.format_title(offer)} sends nothing yet: {why}")
            )
            self.requests.delay(offer.id, _COUNT_RETRY_DELAY)
            return
        self._track_request(offer.id, self.transfers.upload(offer, output), sent, offer.id)

    def _prompt_owner(self, offer: Offer) -> None:
        """Ask the owner of the data on the terminal. The agent prints no other line until the owner
        has answered."""

        def answered(_: None) -> None:
            self.terminal.release()
            self.requests.delay(_QUESTION, POLL_INTERVAL)

        if self.terminal.is_interactive and self.requests.can_start(_QUESTION):
            self.terminal.hold()
            question = self.client.run_in_thread(functools.partial(self.consents.prompt, offer))
            self._track_request(_QUESTION, question, answered)

    def _track_request(
        self, name: str, future: Future[T], on_success: Callable[[T], object], transfer_of: str = ""
    ) -> None:
        """Call `on_success` with the result of a request when the request has ended. transfer_of: the id
        of the work whose model or output the request transfers; empty for other requests."""
        self.requests.add(
            name,
            future,
            on_success,
            functools.partial(self._handle_request_error, name, transfer_of),
        )

    def _handle_request_error(self, name: str, transfer_of: str, error: BaseException) -> None:
        """Handle the error of a request. The next call of `poll` repeats the request if the work
        needs it."""
        if isinstance(error, RequestCancelled):
            return
        if isinstance(error, SecondAgent):
            self.duplicate_error = str(error)
        elif isinstance(error, GatewayUnavailable):  # the client delays the next request
            self.terminal.set_status(_GATEWAY, f"{error}; the agent tries again")
            if isinstance(error, KeyRefused) and self.registration_hint:
                self.terminal.log(self.registration_hint)
                self.registration_hint = ""
        elif (
            isinstance(error, GatewayRejected) and error.status == _GONE and self.tasks is not None
        ):
            self.tasks.pop(transfer_of or name, None)
        elif transfer_of:
            self.problems[transfer_of] = transfers.classify_error(error)
            if name != transfer_of:  # repeat a failed download, but no failed upload
                self.requests.delay(name, RETRY_DELAY)
        elif isinstance(error, GatewayRejected):
            self.terminal.log(str(error))
            self.requests.delay(name, RETRY_DELAY)
        else:
            raise error


def _newest_offer_ids(tasks: Iterable[OfferedTask]) -> set[str]:
    """The id of the newest offer for each consent. Work on an older offer, even with another
    request, may go on until its round is over."""
    offers = sorted(
        (work.offer for work in tasks if work.offer is not None),
        key=lambda offer: (offer.task.round, offer.task.attempt),
    )
    return set({consent_name(offer): offer.id for offer in offers}.values())


def _parse_offers(response: Response) -> tuple[str, dict[str, OfferedTask], str]:
    """The answer's mark, the site's work, and when the gateway refused a second agent, or ""."""
    document = read_json(response)
    return *offer_list.parse(document), str(document.get("secondAgent", ""))[:40]
