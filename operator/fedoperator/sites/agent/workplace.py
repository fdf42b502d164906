"""What differs between an agent on a machine and an agent on a cluster: how work starts, and where
consents are stored."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Protocol

from fedoperator.local.children import Children
from fedoperator.local.machine import Machine
from fedoperator.objects.remote import Offer
from fedoperator.rounds.observed import Child, ChildState
from fedoperator.sites.agent import workloads
from fedoperator.sites.consent import Consent
from fedtrain.contract import Role


@dataclass(frozen=True, slots=True)
class Answer:
    """The answer of the owner of the data to an offer.

    refusals: why the work may not start; empty if it may. lacks: what the site still needs before
    it can start work that the owner allows. The coordinator sees only the first sentence of
    `refusals` or `lacks`, which quotes no field of spec.give. has_copy: whether the consent names
    the site's own copy of the base model.
    """

    consent: Consent | None = None
    refusals: Sequence[str] = ()
    lacks: Sequence[str] = ()
    has_copy: bool = False

    @property
    def is_final(self) -> bool:
        """Whether the owner refuses the whole training, so that the agent does not ask again."""
        return self.consent is not None and self.consent.status.state == "Refused"


def ask_for_copy(offer: Offer) -> Iterator[str]:
    """What a site lacks for the offer if its consent names no copy of the base model. The script
    might otherwise load some other model, whose digest nobody would check."""
    if offer.needs_copy and offer.task.role is not Role.OPEN:
        yield "the training has a base model; name the site's copy with `fedtrain consent --base`"


class Workplace(Protocol):
    """Starts and ends the work of a site. On a cluster, all methods raise ClusterError if a request
    to the API server fails."""

    def look(self) -> bool:
        """Read the present state of the started work. Returns whether the agent must call `look`
        again at once."""

    def children(self) -> Mapping[str, Child]:
        """The state of all work that has started, by the `Offer.id` of the work."""

    def start(self, offer: Offer, consent: Consent) -> None:
        """Start the work, unless it has started already."""

    def is_allowed(self, child: Child, consents: "Consents", now: datetime) -> bool:
        """Whether the owner still allows the offer for which unfinished work was started."""

    def end(self, child: Child) -> None:
        """End the work without waiting for its end, and forget how it ended."""


class Consents(Protocol):
    """The consents of a site. On a cluster, all methods raise ClusterError if a request to the API
    server fails."""

    def answer(self, offer: Offer, now: datetime, *, is_newest: bool = True) -> Answer:
        """Compare an offer with its consent. If the offer is the newest for this consent, write its
        request into the consent's status."""

    def ask(self, offer: Offer) -> None:
        """Show the request on a terminal, and save the owner's answer."""

    def command(self, offer: Offer) -> str:
        """The command with which the owner answers the request."""

    def count(self, offer: Offer, size: int, now: datetime) -> None:
        """Count in the consent's status that an output of `size` bytes is about to leave the site.
        Raises Refused or OSError if it cannot be counted."""


class Processes:
    """Does the work of a site without Kubernetes, as processes of this machine."""

    def __init__(self, machine: Machine, children: Children) -> None:
        self._machine = machine
        self._children = children
        self._offers: dict[str, Offer] = {}

    def look(self) -> bool:
        return self._children.look()

    def children(self) -> Mapping[str, Child]:
        return {
            child.name: replace(child, queued=child.state is ChildState.PENDING)
            for child in self._children.observed().children
        }

    def start(self, offer: Offer, consent: Consent) -> None:
        given = consent.spec.give
        machine = workloads.machine_for(offer, given, self._machine)
        self._children.create(workloads.workload(offer, given), machine)
        self._offers[offer.id] = offer

    def is_allowed(self, child: Child, consents: Consents, now: datetime) -> bool:
        # A new agent kills the processes of the last one, so it has started all unfinished work.
        return not consents.answer(self._offers[child.name], now, is_newest=False).refusals

    def end(self, child: Child) -> None:
        self._offers.pop(child.name, None)
        self._children.delete(child)
