"""The interface to a site's consents, and the decision that both kinds of store make."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Protocol

from fedoperator.api.consent import CheckRequest
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.consent_status import Blocker, NetworkReport, RequestContext
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.roster_terms import RosterTerms
from fedoperator.sites.agent import privacy_ledgers
from fedoperator.sites.agent.consent.context import with_context
from fedoperator.sites.records import restores
from fedoperator.sites.records.consent import blockers, earlier, shared_noise, shown_request
from fedoperator.sites.records.consent.blockers import Reason, lack_consent
from fedoperator.sites.records.consent.coverage import Consent, find_blockers
from fedoperator.sites.records.consent.data_terms import Revision
from fedoperator.sites.records.consent.recipe_command import check_answers
from fedoperator.sites.records.ledger import logged_spending
from fedtrain.contract import Role


@dataclass(frozen=True, slots=True)
class ConsentDecision:
    """Whether a task may start, which it may if there are no `blockers`.

    has_base_copy: whether the consent names the site's own copy of the base model.
    is_in_doubt: whether its file has just been deleted or broken, perhaps only by an editor.
    """

    consent: Consent | None = None
    blockers: Sequence[Blocker] = ()
    has_base_copy: bool = False
    is_in_doubt: bool = False

    @property
    def lacks_consent(self) -> bool:
        return lack_consent(self.blockers)

    @property
    def is_final(self) -> bool:
        """Whether the owner has refused the whole training, so the agent does not ask again."""
        return self.consent is not None and self.consent.status.state == "Refused"

    @property
    def is_withdrawn(self) -> bool:
        return self.consent is not None and self.consent.is_withdrawn


class ConsentStore(Protocol):
    """A site's consents. On a cluster, every method may raise ClusterError."""

    def check(self, offer: Offer, now: datetime, *, is_newest: bool = True) -> ConsentDecision:
        """Check an offer against its consent, and record the newest request in the status."""

    def prompt(self, offer: Offer) -> None:
        """Show the request on the terminal, if the site has one, and save the owner's answer."""

    @property
    def flags(self) -> str:
        """The options that select this site in a command."""

    def update_status(self, name: str, **fields: object) -> None:
        """Write some fields of a consent's status. Raises UsageError or OSError."""

    def find_changed_scripts(self, request: CheckRequest) -> Sequence[Blocker]:
        """How the scripts differ from those that the owner has confirmed for a trial."""

    def check_site(self, offer: Offer, give: SiteSettings) -> Sequence[Blocker]:
        """What the site would still need for an offer if the owner allowed it with `give`."""

    def check_network(self) -> Callable[[], NetworkReport | None] | None:
        """On a cluster, begin a check of the network, and return a function that gives its report
        once it has ended."""

    def can_sign(self, offer: Offer, give: SiteSettings) -> bool:
        """Whether the site has an identity for the offer's roster."""

    def read_revision(self, consent: Consent) -> Revision:
        """The latest revision of a consent, which may have been deleted. Raises OSError."""

    def count_upload(self, offer: Offer, size: int, now: datetime) -> None:
        """Record that `size` bytes are about to leave the site. Raises UsageError or OSError."""

    def read_all(self) -> dict[str, Consent | None]:
        """All consents by name, with None for an invalid one."""


def evaluate(
    old: Consent,
    offer: Offer,
    now: datetime,
    context: RequestContext,
    *,
    root: Path,
    check_code: Callable[[], Iterable[Blocker]],
    check_site: Callable[[], Iterable[Blocker]],
) -> tuple[Consent, list[Blocker]]:
    """The consent with the offer as its request, and what blocks that. Raises InvalidOffer.

    Each check runs only if those before it pass, so a coordinator learns nothing about the site
    until its owner has consented.
    """
    context = context.replace(
        restore=restores.read_last(root),
        follows_other_folder=restores.follows_other_folder(root) or None,
        has_learned_here=logged_spending.has_taught_without_budget(root, context.start) or None,
    )
    found = find_blockers(old, offer, now) or shown_request.check(old.spec, context)
    found = found or list(check_code()) or list(check_site())
    if offer.task.budget is not None and (lack_consent(found) or offer.is_early):
        context = context.replace(
            exceeds_limit=privacy_ledgers.lacks_room(root, offer, old.spec.give) or None
        )
    new = with_context(old.with_request(offer, now, found), context)
    return earlier.with_record(new, old, now), found


def check_request(offer: Offer, give: SiteSettings, terms: RosterTerms | None) -> Iterator[Blocker]:
    """What keeps a site of either kind from following the request."""
    for message in check_answers(offer.trainer, give):
        yield blockers.build(Reason.SETTING_NEEDED, message)
    for message in shared_noise.check_task(offer.task, terms):
        yield blockers.build(Reason.UNFIT_FOR_SHARED_NOISE, message)


def check_base_copy(offer: Offer) -> Iterator[Blocker]:
    """Ask for a copy of the base model if the offer needs one. The script might otherwise load some
    other model, whose digest nobody would check."""
    if offer.needs_copy and offer.task.role is not Role.OPEN:
        remedy = "name the site's copy with `fedtrain consent --base`"
        yield blockers.build(Reason.SETTING_NEEDED, f"the training has a base model; {remedy}")
