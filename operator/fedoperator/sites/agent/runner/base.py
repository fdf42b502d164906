"""What differs between an agent on a machine and an agent on a cluster: how work starts, and where
consents are stored."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Protocol

from fedoperator.resources.site_protocol import Offer
from fedoperator.rounds.observed import WorkloadState, WorkloadStatus
from fedoperator.runtime.executor import Executor
from fedoperator.runtime.machine import Machine
from fedoperator.sites.agent.runner import workloads
from fedoperator.sites.consent import Consent
from fedtrain.contract import Role


@dataclass(frozen=True, slots=True)
class ConsentDecision:
    """The answer of the owner of the data to an offer.

    refusals: why the work may not start; empty if it may. lacks: what the site still needs before
    it can start work that the owner allows. The coordinator sees only the first sentence of
    `violations` or `unmet`, which quotes no field of spec.give. has_copy: whether the consent names
    the site's own copy of the base model.
    """

    consent: Consent | None = None
    violations: Sequence[str] = ()
    unmet: Sequence[str] = ()
    has_base_copy: bool = False

    @property
    def is_final(self) -> bool:
        """Whether the owner refuses the whole training, so that the agent does not ask again."""
        return self.consent is not None and self.consent.status.state == "Refused"


def check_base_copy(offer: Offer) -> Iterator[str]:
    """What a site lacks for the offer if its consent names no copy of the base model. The script
    might otherwise load some other model, whose digest nobody would check."""
    if offer.needs_copy and offer.task.role is not Role.OPEN:
        yield "the training has a base model; name the site's copy with `fedtrain consent --base`"


class Runner(Protocol):
    """Starts and ends the work of a site. On a cluster, all methods raise ClusterError if a request
    to the API server fails."""

    def poll(self) -> bool:
        """Read the present state of the started work. Returns whether the agent must call `poll`
        again at once."""

    def statuses(self) -> Mapping[str, WorkloadStatus]:
        """The state of all work that has started, by the `Offer.id` of the work."""

    def start(self, offer: Offer, consent: Consent) -> None:
        """Start the work, unless it has started already."""

    def is_allowed(self, child: WorkloadStatus, consents: "ConsentStore", now: datetime) -> bool:
        """Whether the owner still allows the offer for which unfinished work was started."""

    def stop(self, child: WorkloadStatus) -> None:
        """End the work without waiting for its end, and forget how it ended."""


class ConsentStore(Protocol):
    """The consents of a site. On a cluster, all methods raise ClusterError if a request to the API
    server fails."""

    def check(self, offer: Offer, now: datetime, *, is_newest: bool = True) -> ConsentDecision:
        """Compare an offer with its consent. If the offer is the newest for this consent, write its
        request into the consent's status."""

    def prompt(self, offer: Offer) -> None:
        """Show the request on a terminal, and save the owner's answer."""

    def answer_command(self, offer: Offer) -> str:
        """The command with which the owner answers the request."""

    def count_upload(self, offer: Offer, size: int, now: datetime) -> None:
        """Count in the consent's status that an output of `size` bytes is about to leave the site.
        Raises Refused or OSError if it cannot be counted."""


class ProcessRunner:
    """Does the work of a site without Kubernetes, as processes of this machine."""

    def __init__(self, machine: Machine, executor: Executor) -> None:
        self._machine = machine
        self._executor = executor
        self._offers: dict[str, Offer] = {}

    def poll(self) -> bool:
        return self._executor.poll()

    def statuses(self) -> Mapping[str, WorkloadStatus]:
        return {
            child.name: replace(child, queued=child.state is WorkloadState.PENDING)
            for child in self._executor.observe().workloads
        }

    def start(self, offer: Offer, consent: Consent) -> None:
        given = consent.spec.give
        machine = workloads.machine_for(offer, given, self._machine)
        self._executor.create(workloads.build_process_workload(offer, given), machine)
        self._offers[offer.id] = offer

    def is_allowed(self, child: WorkloadStatus, consents: ConsentStore, now: datetime) -> bool:
        # A new agent kills the processes of the last one, so it has started all unfinished work.
        return not consents.check(self._offers[child.name], now, is_newest=False).violations

    def stop(self, child: WorkloadStatus) -> None:
        self._offers.pop(child.name, None)
        self._executor.delete(child)
