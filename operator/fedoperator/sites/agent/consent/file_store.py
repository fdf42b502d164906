"""A site's consents without Kubernetes: one YAML file for each participant of a training.

The agent writes the coordinator's request into the status, and the data owner answers at the
prompt, with `fedtrain consent`, or in an editor.
"""

import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial

from fedoperator.api.consent import Author, CheckRequest, ConsentSpec
from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.consent_status import NO_ROSTER, Blocker, RequestContext
from fedoperator.api.site import OWNER_FIELDS
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.runtime.roster_terms import RosterTerms
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import privacy_ledgers
from fedoperator.sites.agent.consent.base import (
    ConsentDecision,
    check_base_copy,
    check_request,
    evaluate,
)
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.records import consequences, new_data, other_limits
from fedoperator.sites.records.audit import authors
from fedoperator.sites.records.consent import (
    blockers,
    comparison,
    earlier,
    person,
    prompt,
    request_text,
    revisions,
    shown_request,
    specs,
    yaml_file,
)
from fedoperator.sites.records.consent.blockers import Reason
from fedoperator.sites.records.consent.coverage import Consent, consent_name
from fedoperator.sites.records.consent.data_terms import Revision
from fedoperator.sites.records.consent.folder import ConsentFolder
from fedoperator.sites.records.consent.recipe_command import find_person
from fedoperator.sites.records.consent.roster_check import IdentityFolder
from fedoperator.sites.records.consent.script_digests import SiteScripts
from fedoperator.sites.records.ledger import overview
from fedtrain.contract import DATA_ENV, is_disk_full

_NEEDS_KUBERNETES = (
    "imageRepository, schedulerName, resources, podLabels, podAnnotations, serviceAccountName, "
    "resourceClaims and ipcLock need Kubernetes; remove them from spec.give.trainer"
)
_POD_FIELDS = ("image_repository", "scheduler_name", "resources", *OWNER_FIELDS)
_UNSIGNED_WARNING = (
    "Your site was invited to sign its updates before, but this training has no roster, so the "
    "coordinator would see each of them."
)
_ASK_FOR_INVITATION = (
    "ask the coordinator for a roster, or for an invitation without one, and pass that to "
    "`fedtrain site run --join`"
)


@dataclass(slots=True, kw_only=True)
class FileConsentStore(ConsentFolder):
    """Checks offers against the consent files, and records the requests in them.

    Args:
        roster: The fingerprint of the roster that the site has accepted, if it signs its updates.
        resident: The agent's --resident, which each request shows to the owner.
        terms: Those of that roster.
        identity: The agent's --identity, from which each check takes `roster` and `terms`.
        scripts: The agent's scripts. Only the agent has them, and only it checks offers.
        _declined: The last declined request of each consent, which is not asked again.
    """

    allow_all: bool = False
    roster: str | None = None
    resident: str | None = None
    terms: RosterTerms | None = None
    identity: IdentityFolder | None = None
    scripts: SiteScripts | None = None
    coordinator: Coordinator = field(default_factory=Coordinator)
    _unwritable: set[str] = field(default_factory=set)
    _declined: dict[str, Permissions] = field(default_factory=dict)
    _explained: set[str] = field(default_factory=set)

    def check(self, offer: Offer, now: datetime, *, is_newest: bool = True) -> ConsentDecision:
        if self.identity is not None and (accepted := self.identity.refresh(self.log)):
            self.roster, self.terms = accepted.fingerprint, accepted.terms
        decision = self._evaluate(offer, now, is_newest)
        if self.allow_all and decision.lacks_consent and not decision.is_final:
            # `allow` raises if the file is invalid or the owner must answer, as `decision` says.
            with contextlib.suppress(UsageError):
                self.allow(offer)
                return self._evaluate(offer, now, is_newest)
        return decision

    def _evaluate(self, offer: Offer, now: datetime, is_newest: bool) -> ConsentDecision:
        name = consent_name(offer)
        file = self._load_stable(name)
        old, give = file.consent, file.consent.spec.give
        if file.errors:
            message = "the consent file is invalid"
            invalid = blockers.build(Reason.INVALID_CONSENT, message, details=file.errors)
            return ConsentDecision(old, [invalid])
        try:
            consent, found = evaluate(
                old,
                offer,
                now,
                self._describe_context(offer, old),
                root=self.folder.parent,
                check_code=lambda: self._check_scripts(old.spec.allow, give),
                check_site=lambda: self.check_site(offer, give),
            )
        except InvalidOffer as error:
            return ConsentDecision(old, [blockers.build(Reason.INVALID_REQUEST, str(error))])
        ledgers = overview.describe(RunDir(self.folder.parent))
        consent = consent.with_status(ledgers=ledgers, resident=self.resident)
        if self.scripts is not None:
            consent = _with_scripts(consent, self.scripts)
            # An editor or an older version may have written the consent.
            self._copy_scripts(name, consent.spec.allow, self.scripts.find_folder(give))
        has_new_status = is_newest and consent.status != old.status
        if has_new_status and name not in self._broken_since:
            self._write_status(name, consent)
        return ConsentDecision(
            consent, found, give.base_folder is not None, is_in_doubt=name in self._broken_since
        )

    def _write_status(self, name: str, consent: Consent) -> None:
        """The status only informs the owner, so after a failure the next check tries again.

        A full disk is raised, because the agent could not save a request or an answer either.
        """
        try:
            # If an editor has just broken the file, the next read reports it.
            with contextlib.suppress(UsageError):
                yaml_file.update(self._path(name), status=consent.status)
        except OSError as error:
            if is_disk_full(error):
                raise
            if name not in self._unwritable:
                self.log(escape.line(f"cannot update the consent {name}: {error}; retrying"))
            self._unwritable.add(name)
        else:
            self._unwritable.discard(name)

    def _describe_context(self, offer: Offer, old: Consent) -> RequestContext:
        context = self.coordinator.describe(offer, old)
        own = None if self._may_go_unsigned(offer) else self.roster
        context = context.replace(site_roster=own or NO_ROSTER)
        if (terms := self._find_terms(offer)) is not None:
            context = terms.add_to(context)
        if self.identity is None or offer.task.roster in (None, self.roster):
            context = context.replace(proposed_roster=None)
        elif context.proposed_roster is not None:
            context = context.replace(identity_folder=str(self.identity.folder.resolve()))
        if inherited := os.environ.get(DATA_ENV):
            context = context.replace(data_folder=escape.line(inherited)[:8192])
        return context

    def prompt(self, offer: Offer) -> None:
        name = consent_name(offer)
        file = yaml_file.load(self._path(name))
        consent, asked = file.consent, file.consent.status.asked
        if not file.is_usable or asked is None or self._declined.get(name) == asked:
            return
        last = earlier.find(consent, filter(None, self.read_all().values()))
        until = datetime.now(UTC) + specs.DEFAULT_VALIDITY
        spec = prompt.propose_spec(consent, last, until)
        compared = comparison.build(consent, spec, last, self.folder.parent)

        def has_changed() -> bool:
            current = yaml_file.load(self._path(name), file)
            return current.is_usable and not current.consent.has_answer_of(consent)

        try:
            agreed = prompt.ask(
                consent,
                spec,
                self.site,
                has_changed,
                flags=self.flags,
                list_other_limits=partial(other_limits.describe, self.folder.parent, consent),
                comparison=compared,
                notice=consequences.describe_change(self.folder.parent, consent, spec),
            )
            if agreed and (unchecked := new_data.check(consent, agreed, "consent")):
                print(unchecked)
            latest = yaml_file.load(self._path(name)).consent
            if not latest.has_answer_of(consent):
                print(f"the consent {name} has a newer answer; yours is not saved")
                return
            agreed = agreed and agreed.model_copy(update={"check": latest.spec.check})
            answer = agreed or specs.decline_spec(replace(consent, spec=latest.spec))
            author = Author(via="Command", account=authors.find_login())
            self.save(name, authors.sign(latest, answer, author))
        except prompt.AnsweredElsewhere:
            print(f"the question about {name} was answered elsewhere", flush=True)
            return
        except EOFError:  # the terminal was closed; the owner can still run `fedtrain consent`
            agreed = None
        except UsageError as error:  # the data is unusable, or the consent's file is broken
            print(escape.lines(str(error)))
            return
        if not agreed:
            self._declined[name] = asked

    def _find_terms(self, offer: Offer) -> RosterTerms | None:
        return self.terms if offer.task.roster == self.roster else None

    @property
    def _is_invited_to_sign(self) -> bool:
        return self.identity is not None and self.identity.is_invited

    def _may_go_unsigned(self, offer: Offer) -> bool:
        """Whether the owner's consent is enough, although the site has an identity."""
        return offer.task.roster is None and self.identity is not None and self.identity.is_optional

    def _check_roster(self, offer: Offer) -> Iterator[Blocker]:
        """Explain why the training's roster is not the one that the site has accepted."""
        wanted = offer.task.roster
        if self._may_go_unsigned(offer):
            return
        if self._is_invited_to_sign and wanted is None:
            # Otherwise a coordinator could invite a site to seal its updates, and then not seal.
            message = "the training has no roster, but this site was invited to sign its updates"
            yield blockers.build(Reason.ROSTER_MISMATCH, message, _ASK_FOR_INVITATION)
            return
        if wanted == self.roster:
            return
        is_proposed = wanted is not None and offer.task.uid in self.coordinator.list_rosters()
        if self.identity is not None and (self.roster is None or is_proposed):
            yield blockers.ROSTER_NOT_ACCEPTED
            return
        if self.roster is None:
            message = "the training needs signed updates; start the agent with --identity"
        elif wanted is None:
            message = (
                "the training has no roster, but this site has an identity; add the roster, or "
                "start the agent without --identity"
            )
        else:
            message = (
                f"the training has the roster {wanted}, but the site accepted {self.roster}; "
                "correct the training, or run `fedtrain keys accept`"
            )
        yield blockers.build(Reason.ROSTER_MISMATCH, message)

    def allow(self, offer: Offer) -> None:
        """Change the consent for the offer, so that it allows the coordinator's last request."""
        name, until = consent_name(offer), datetime.now(UTC) + specs.DEFAULT_VALIDITY
        consent = self.read(name)
        # Only the owner may give up their answers for a recipe, so `give` stays whole.
        spec = specs.allow_spec(consent, until).replace(give=consent.spec.give)
        if spec.allow is not None and specs.has_stale_person(consent.spec, spec.allow):
            raise UsageError(f"{name} asks for another recipe; say again who counts as one person")
        self._require_no_owner(offer, consent, spec)
        if self.scripts is not None and spec.allow is not None:
            # The status may be older than a change, and a running task would then be stopped.
            found = self.scripts.scan(spec.allow, spec.give)
            spec = spec.replace(allow=spec.allow.replace(scripts=dict(found.digests)))
        author = Author(via="Yes", account=authors.find_login())
        self.save(name, authors.sign(consent, spec, author))
        if request_text.is_inherited(consent, spec):
            self.log(
                escape.line(f"the data of {name} is {request_text.describe_data(consent, spec)}")
            )
        if person.needs_answer(spec) and not spec.give.person and (guess := find_person(spec)):
            remedy = f"correct it with `fedtrain consent {name} {self.flags}`"
            what = person.describe(guess, spec.allow)
            self.log(f"{name}: the coordinator guesses that {what}; {remedy}")

    def _require_no_owner(self, offer: Offer, consent: Consent, spec: ConsentSpec) -> None:
        """Raise UsageError if --yes cannot answer, and tell the owner why, once."""
        reasons = other_limits.describe(self.folder.parent, consent, spec)
        if shown_request.follows_restore(consent) or _is_new_since_restore(consent, spec):
            reasons.append(shown_request.RESTORE_WARNING)
        # Also before an invitation allows it, which would otherwise find the answer given.
        if self._is_invited_to_sign and offer.task.roster is None:
            reasons.append(_UNSIGNED_WARNING)
        if not reasons:
            return
        message = f"--yes does not answer {consent.name}. {' '.join(reasons)}"
        if message not in self._explained:
            self._explained.add(message)
            self.log(message)
        raise UsageError(message)

    def update_status(self, name: str, **fields: object) -> None:
        yaml_file.update(self._path(name), status=self.read(name).status.replace(**fields))

    def find_changed_scripts(self, request: CheckRequest) -> Sequence[Blocker]:
        return self._check_scripts(request.allow, request.give)

    def _check_scripts(self, allow: Permissions | None, give: SiteSettings) -> list[Blocker]:
        return self.scripts.find_changes(allow, give) if self.scripts and allow else []

    def check_site(self, offer: Offer, give: SiteSettings) -> Sequence[Blocker]:
        found = list(self._check_roster(offer))
        if any(getattr(give.trainer, name) for name in _POD_FIELDS):
            found.insert(0, blockers.build(Reason.SETTING_NEEDED, _NEEDS_KUBERNETES))
        found += check_request(offer, give, self._find_terms(offer))
        if give.base_folder is None:
            found += check_base_copy(offer)
        folder = RunDir(self.folder.parent)
        scripts = self.scripts.find_folder(give) if self.scripts else None
        return [*found, *privacy_ledgers.check_start(folder, offer, give, scripts=scripts)]

    def check_network(self) -> None:
        """Do nothing, because a machine has no NetworkPolicies."""

    def can_sign(self, offer: Offer, give: SiteSettings) -> bool:
        return self.roster is not None and offer.task.roster == self.roster

    def read_revision(self, consent: Consent) -> Revision:
        allow = consent.spec.allow
        names_data = allow is None or DATA_ENV in allow.env | consent.spec.give.env
        return Revision(
            changes=revisions.read_changes(self._path(consent.name)),
            inherited="" if names_data else os.environ.get(DATA_ENV, ""),
        )

    def count_upload(self, offer: Offer, size: int, now: datetime) -> None:
        name = consent_name(offer)
        yaml_file.update(self._path(name), status=self.read(name).status_after_upload(size, now))


def _with_scripts(consent: Consent, scripts: SiteScripts) -> Consent:
    """Add the scripts' digests to the recorded request."""
    asked, context, give = consent.status.asked, consent.status.context, consent.spec.give
    assert asked is not None
    assert context is not None
    found = scripts.scan(asked, give)
    context = context.replace(
        scripts_folder=escape.line(str(scripts.find_folder(give))),
        has_unchecked_scripts=None if found.is_complete else True,
    )
    return consent.with_status(asked=asked.replace(scripts=dict(found.digests)), context=context)


def _is_new_since_restore(consent: Consent, spec: ConsentSpec) -> bool:
    """After a restore, any training may be one whose refusal was lost."""
    confirmed = consent.spec.allow and consent.spec.allow.training
    is_new = spec.allow is not None and spec.allow.training != confirmed
    return is_new and consent.status.known_context.restore is not None
