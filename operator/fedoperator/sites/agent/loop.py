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

from fedoperator import errors
from fedoperator.api.consent import ConsentSpec
from fedoperator.local import visible
from fedoperator.local.folder import Folder, Refused
from fedoperator.local.signals import Signals
from fedoperator.objects.remote import Offer, Progress
from fedoperator.report import markup
from fedoperator.rounds.observed import Child, Trouble
from fedoperator.sites.agent import (
    basemodels,
    ledgers,
    lines,
    nofollow,
    offered,
    storage,
    transfers,
)
from fedoperator.sites.agent.answers import Response, read_json
from fedoperator.sites.agent.client import Client
from fedoperator.sites.agent.errors import (
    AgentStops,
    GatewayRefuses,
    KeyRefused,
    SecondAgent,
    Unanswered,
)
from fedoperator.sites.agent.offered import OfferedWork
from fedoperator.sites.agent.output import Output
from fedoperator.sites.agent.requests import Requests
from fedoperator.sites.agent.steps import SENT, Action, WorkState, next_step
from fedoperator.sites.agent.terminal import Terminal
from fedoperator.sites.agent.transfers import Transfers
from fedoperator.sites.agent.workplace import Answer, Consents, Workplace
from fedoperator.sites.consent import Consent, name_for
from fedtrain.contract import Role

LOOK = 1.0
"""Seconds between two looks at the owner's consents."""
AGAIN = 30.0
"""Seconds until the agent repeats a request that was refused, or that failed at this site."""
_RECOUNT = 5.0
"""Seconds until the agent tries again to count an output."""
_BREATH = 0.01
"""Seconds between two calls of `Agent.look` while each call starts or ends processes."""
_GONE = 410
"""HTTP status with which the gateway says that the coordinator no longer wants the work."""
_GATEWAY, _QUESTION, _CLUSTER = "gateway", "question", "cluster"
"""Names under which `Requests` and `Terminal` know the request for work, the question to the owner
of the data, and the cluster's API server."""
_TWIN = "twin"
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

    folder: Folder
    workplace: Workplace
    client: Client
    consents: Consents
    terminal: Terminal
    requests: Requests
    transfers: Transfers
    introduction: str = ""
    mark: str = ""
    work: dict[str, OfferedWork] | None = None
    reported: dict[str, Progress] = field(default_factory=dict)
    troubles: dict[str, Trouble] = field(default_factory=dict)
    refusal: str = ""
    fetched: set[str] = field(default_factory=set)
    verified: dict[tuple[str, str | None], basemodels.Stamps] = field(default_factory=dict)

    def run(self, signals: Signals) -> None:
        """Work until a signal asks to stop. Raises Refused if the site has another agent."""
        while not signals.told:
            signals.wait(_BREATH if self.look() else LOOK)

    def look(self) -> bool:
        """Do the next step of each piece of work. Returns whether the agent must call `look` again
        at once."""
        try:
            self.requests.finish()
            self._listen()
            changed = self.workplace.look()
            self._end_work_without_consent()
            if self.refusal:
                self._give_way()
            if self.work is not None:
                children, newest = self.workplace.children(), _newest(self.work.values())
                for id in sorted(self.work.keys() | children.keys()):
                    work = self.work.get(id)
                    changed |= self._advance(id, work, children.get(id), id in newest)
        except errors.ClusterError as error:  # the agent tries again after LOOK seconds
            self.terminal.show(_CLUSTER, f"waits for the cluster's API server: {error}")
            return False
        self.terminal.show(_CLUSTER, "")
        return changed

    def _end_work_without_consent(self) -> None:
        """End running work that the owner no longer allows. This does not depend on the gateway,
        which may be away, refuse the site's key, or have changed the offer."""
        now = datetime.now(UTC)
        for id, child in self.workplace.children().items():
            is_running = not (child.finished or child.deleting)
            if is_running and not self.workplace.is_allowed(child, self.consents, now):
                self.terminal.say(visible.line(f"ends {id}: the consent no longer allows it"))
                self.workplace.end(child)

    def _give_way(self) -> NoReturn:
        """End all work and raise Refused, because the site has another agent. Jobs would otherwise
        outlive this agent, with nobody to compare them with their consents."""
        for child in self.workplace.children().values():
            if not child.finished:
                self.workplace.end(child)
        raise Refused(f"{self.refusal}; stop one of the two, or give each its own name and key")

    def _listen(self) -> None:
        """Ask the gateway for the site's work. The gateway answers as soon as the site's work has
        changed, or after 25 s."""
        if self.requests.is_free(_GATEWAY) and not self.refusal:
            query = {"after": self.mark} if self.mark else None
            answer = self.client.start("GET", "offers", query=query, read=_work_in)
            self._begin(_GATEWAY, answer, self._learn)

    def _learn(self, answer: tuple[str, dict[str, OfferedWork], str]) -> None:
        """Store the list of work from the gateway's answer, and delete the files of work that the
        answer does not name."""
        ended = {id for id, work in (self.work or {}).items() if work.is_over}
        self.mark, self.work, second_agent = answer
        self.terminal.show(_GATEWAY, f"connected to the gateway as {self.client.site}")
        if second_agent:
            sentence = f"the gateway refused a second agent with this site's key at {second_agent}"
            self.terminal.show(_TWIN, f"{sentence}; if it is not yours, replace the key")
        offers = [work.offer for work in self.work.values() if work.offer]
        storage.remove_unneeded(self.folder, offers)
        basemodels.remove_abandoned(self.folder, offers)
        self.reported = {id: last for id, last in self.reported.items() if id in self.work}
        self.troubles = {id: why for id, why in self.troubles.items() if id in self.work}
        self.fetched &= self.work.keys()
        self.terminal.keep(self.work.keys() | {_GATEWAY, _CLUSTER, _TWIN})
        for id, work in self.work.items():
            if id in ended and not work.is_over:  # a restored coordinator has forgotten the result
                self.reported.pop(id, None)
            if work.state == "Ready":
                self.reported.setdefault(id, Progress(state="Ready"))

    def _advance(
        self, id: str, work: OfferedWork | None, child: Child | None, is_newest: bool
    ) -> bool:
        """Do the next step for a piece of work. is_newest: whether the owner of the data sees the
        request of this work in the consent, not a newer request. Returns whether the agent must
        call `look` again at once."""
        offer = None if work is None else work.offer
        answer = Answer()
        if offer is not None:
            answer = self.consents.answer(offer, datetime.now(UTC), is_newest=is_newest)
        has_base = offer is None or child is not None or self._has_base(offer, answer)
        state = WorkState(
            offered=work,
            refusals=answer.refusals,
            lacks=answer.lacks,
            is_refused=answer.is_final,
            has_model=has_base and (offer is None or child is not None or self._has_model(offer)),
            child=child,
            reported=self.reported.get(id),
            trouble=self.troubles.get(id),
        )
        step = next_step(state)
        command = "" if offer is None else self.consents.command(offer)
        self.terminal.show(id, lines.line(id, state, step, command))
        if step.progress is not None and step.progress != state.reported:
            self._report(id, step.progress)
            if offer is not None and step.progress.reason in storage.DAMAGED:
                storage.remove_model(self.folder, offer)  # the next attempt fetches the model again
            if offer is not None and step.progress.state == "Failed":
                # The cause may be damage to the base model that its stamps do not show.
                self.verified.pop((offer.task.uid, offer.task.base), None)
        if answer.refusals or offer is None:
            self.transfers.stop(id)
        if step.action is Action.END and child is not None:
            self.workplace.end(child)
            return child.finished
        if offer is None or work is None or answer.consent is None:
            return False
        spec = answer.consent.spec
        if step.action is Action.START:
            return self._start(offer, answer.consent)
        if step.action is Action.FETCH and not has_base:
            self._provide_base(offer, work.base_files)
        elif step.action is Action.FETCH:
            self._fetch(offer, work.files)
        elif step.action is Action.SEND:
            self._send(offer, spec)
        elif step.action is Action.ASK:
            self._ask(offer)
        return False

    def _has_base(self, offer: Offer, answer: Answer) -> bool:
        """Whether the work needs no base model from the gateway, or the kept one is unchanged since
        the agent hashed it for this training."""
        if offer.base is None or answer.has_copy or offer.task.role is Role.OPEN:
            return True
        stamps = self.verified.get((offer.task.uid, offer.base.digest))
        path = self.folder.root / basemodels.subpath(offer.base.digest)
        try:
            return stamps is not None and stamps == basemodels.stamp(path)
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

    def _report(self, id: str, progress: Progress) -> None:
        """Report the progress of a piece of work to the gateway, unless the gateway knows it
        already."""
        if self.reported.get(id) != progress and self.requests.is_free(id):
            body = json.dumps(progress.to_document()).encode()
            answer: Future[object] = self.client.start(
                "PUT", "offers", id, headers=_JSON, body=body
            )
            self._begin(id, answer, lambda _: self.reported.update({id: progress}))

    def _start(self, offer: Offer, consent: Consent) -> bool:
        """Start the processes or the Job for an offer. Returns whether the work has started."""
        name = f"start {offer.id}"
        if not self.requests.is_free(name):
            return False
        try:
            storage.remove_opening(self.folder, offer)
            storage.make_folders(self.folder, offer)
            self.workplace.start(offer, consent)
        except (errors.Refused, errors.NameTaken, nofollow.NotRegular) as error:
            self.terminal.say(visible.line(f"{lines.title(offer)} cannot start: {error}"))
            self.troubles[offer.id] = Trouble(reason="JobRefused", message=str(error))
            self.requests.pause(name, AGAIN)
            return False
        self.troubles.pop(offer.id, None)
        return True

    def _fetch(self, offer: Offer, files: Mapping[str, int]) -> None:
        """Fetch the global model, unless another piece of work fetches it already."""

        def fetched(_: None) -> None:
            self.troubles.pop(offer.id, None)
            self.fetched |= waiting

        name = storage.model_name(offer)
        if self.requests.is_free(name):
            offers = (work.offer for work in (self.work or {}).values() if work.offer)
            waiting = {one.id for one in offers if storage.model_name(one) == name}
            size = markup.size(sum(files.values()))
            what = "the list of updates" if offer.task.role is Role.OPEN else "the global model"
            self.terminal.say(f"{lines.title(offer)} fetches {what}, {size}")
            self._begin(name, self.transfers.fetch(offer, files), fetched, offer.id)

    def _provide_base(self, offer: Offer, files: Mapping[str, int]) -> None:
        """Verify the kept base model, or fetch it, unless other work is doing so already."""
        base, title = offer.base, lines.title(offer)
        assert base is not None

        def provided(stamps: basemodels.Stamps | None) -> None:
            self.troubles.pop(offer.id, None)
            if stamps is None:
                self.terminal.say(f"{title} has removed a damaged copy of {base.hub}")
            else:
                self.verified[offer.task.uid, base.digest] = stamps

        name = basemodels.subpath(base.digest)
        if not self.requests.is_free(name):
            return
        if (self.folder.root / name).exists():
            self.terminal.say(f"{title} checks the kept base model {base.hub}")
            self._begin(name, self.transfers.verify_base(base), provided, offer.id)
        else:
            size = markup.size(base.size)
            self.terminal.say(f"{title} fetches the base model {base.hub}, {size}")
            self._begin(name, self.transfers.fetch_base(offer, files), provided, offer.id)

    def _send(self, offer: Offer, spec: ConsentSpec) -> None:
        """Count the output in the consent's status, and only then begin to send it."""

        def sent(_: None) -> None:
            self.terminal.say(f"{lines.title(offer)} sent {markup.size(output.size)}")
            self.reported[offer.id] = SENT

        if not self.requests.is_free(offer.id):
            return
        if (trouble := ledgers.withholding(self.folder, offer, spec.give)) is not None:
            self.troubles[offer.id] = trouble
            return
        metrics = None if spec.leaves is None else spec.leaves.metrics
        try:
            path = storage.output_folder(self.folder, offer)
            output = Output.read(self.folder.exchange, path, offer, metrics)
        except (OSError, ValueError) as error:
            self.troubles[offer.id] = transfers.trouble_of(error)
            return
        try:
            self.consents.count(offer, output.size, datetime.now(UTC))
        except (Refused, OSError) as error:
            why = f"its output cannot be counted in the consent: {error}"
            self.terminal.say(visible.line(f"{lines.title(offer)} sends nothing yet: {why}"))
            self.requests.pause(offer.id, _RECOUNT)
            return
        self._begin(offer.id, self.transfers.send(offer, output), sent, offer.id)

    def _ask(self, offer: Offer) -> None:
        """Ask the owner of the data on the terminal. The agent prints no other line until the owner
        has answered."""

        def answered(_: None) -> None:
            self.terminal.release()
            self.requests.pause(_QUESTION, LOOK)

        if self.terminal.can_ask and self.requests.is_free(_QUESTION):
            self.terminal.hold()
            question = self.client.run(functools.partial(self.consents.ask, offer))
            self._begin(_QUESTION, question, answered)

    def _begin(
        self, name: str, future: Future[T], then: Callable[[T], object], transfer_of: str = ""
    ) -> None:
        """Call `then` with the result of a request when the request has ended. transfer_of: the id
        of the work whose model or output the request transfers; empty for other requests."""
        self.requests.begin(name, future, then, functools.partial(self._fail, name, transfer_of))

    def _fail(self, name: str, transfer_of: str, error: BaseException) -> None:
        """Handle the error of a request. The next call of `look` repeats the request if the work
        needs it."""
        if isinstance(error, AgentStops):
            return
        if isinstance(error, SecondAgent):
            self.refusal = str(error)
        elif isinstance(error, Unanswered):  # the client delays the next request
            self.terminal.show(_GATEWAY, f"{error}; the agent tries again")
            if isinstance(error, KeyRefused) and self.introduction:
                self.terminal.say(self.introduction)
                self.introduction = ""
        elif isinstance(error, GatewayRefuses) and error.status == _GONE and self.work is not None:
            self.work.pop(transfer_of or name, None)
        elif transfer_of:
            self.troubles[transfer_of] = transfers.trouble_of(error)
            if name != transfer_of:  # repeat a failed download, but no failed upload
                self.requests.pause(name, AGAIN)
        elif isinstance(error, GatewayRefuses):
            self.terminal.say(str(error))
            self.requests.pause(name, AGAIN)
        else:
            raise error


def _newest(works: Iterable[OfferedWork]) -> set[str]:
    """The id of the newest offer for each consent. Work on an older offer, even with another
    request, may go on until its round is over."""
    offers = sorted(
        (work.offer for work in works if work.offer is not None),
        key=lambda offer: (offer.task.round, offer.task.attempt),
    )
    return set({name_for(offer): offer.id for offer in offers}.values())


def _work_in(response: Response) -> tuple[str, dict[str, OfferedWork], str]:
    """The answer's mark, the site's work, and when the gateway refused a second agent, or ""."""
    answer = read_json(response)
    return *offered.read(answer), str(answer.get("secondAgent", ""))[:40]
