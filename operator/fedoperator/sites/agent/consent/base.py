"""The interface to a site's consents."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from fedoperator.api.consent import CheckRequest, NetworkReport, SiteSettings
from fedoperator.protocol.offers import Offer
from fedoperator.sites.records.consent.coverage import Consent
from fedtrain.contract import Role


@dataclass(frozen=True, slots=True)
class ConsentDecision:
    """Whether a task may start. The coordinator sees only the first message of `violations` or
    `unmet`, which must not quote spec.give.

    Args:
        violations: Why the consent does not cover the offer.
        unmet: What the site still needs for a task that the consent covers.
        has_base_copy: Whether the consent names the site's own copy of the base model.
    """

    consent: Consent | None = None
    violations: Sequence[str] = ()
    unmet: Sequence[str] = ()
    has_base_copy: bool = False

    @property
    def is_final(self) -> bool:
        """Whether the owner has refused the whole training, so the agent does not ask again."""
        return self.consent is not None and self.consent.status.state == "Refused"


class ConsentStore(Protocol):
    """A site's consents. On a cluster, every method may raise ClusterError."""

    def check(self, offer: Offer, now: datetime, *, is_newest: bool = True) -> ConsentDecision:
        """Check an offer against its consent, and record the newest request in the status."""

    def prompt(self, offer: Offer) -> None:
        """Show the request on the terminal, if the site has one, and save the owner's answer."""

    def answer_command(self, offer: Offer) -> str:
        """The command with which the owner answers the request."""

    def update_status(self, name: str, **fields: object) -> None:
        """Write some fields of a consent's status. Raises UsageError or OSError."""

    def find_changed_scripts(self, request: CheckRequest) -> Sequence[str]:
        """How the scripts differ from those that the owner has confirmed for a trial."""

    def list_unmet(self, offer: Offer, give: SiteSettings) -> Sequence[str]:
        """What the site would still need for an offer if the owner allowed it with `give`."""

    def check_network(self) -> Callable[[], NetworkReport | None] | None:
        """On a cluster, begin a check of the network, and return a function that gives its report
        once it has ended."""

    def can_sign(self, offer: Offer, give: SiteSettings) -> bool:
        """Whether the site has an identity for the offer's roster."""

    def count_upload(self, offer: Offer, size: int, now: datetime) -> None:
        """Record that `size` bytes are about to leave the site. Raises UsageError or OSError."""

    def read_all(self) -> dict[str, Consent | None]:
        """All consents by name, with None for an invalid one."""


def check_base_copy(offer: Offer) -> Iterator[str]:
    """Ask for a copy of the base model if the offer needs one. The script might otherwise load some
    other model, whose digest nobody would check."""
    if offer.needs_copy and offer.task.role is not Role.OPEN:
        yield "the training has a base model; name the site's copy with `fedtrain consent --base`"
