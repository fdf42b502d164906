"""The privacy ledgers of a site, and what the agent does to keep tasks within the owner's limit.

`scratch/` in the agent's folder is the site's ledger, with a subfolder for each participant. An
owner with separate groups of patients keeps further ledgers in `ledgers/NAME/`, and chooses one in
the consent. The trainer library checks the limit before it trains. The agent checks again before a
result leaves, because the library is part of the training's image and may be too old to know the
site's ledger.
"""

import shlex
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

from fedoperator.api.consent import DEFAULT_LEDGER, LEDGERS_LIMIT, SiteSettings
from fedoperator.resources.site_protocol import Offer
from fedoperator.rounds.observed import Problem
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.consent_check import Consent
from fedtrain.contract import BUDGET_SPENT, Role
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger, LedgerError

NAMED_LEDGERS_DIR = "ledgers"
"""Folder in the agent's folder with the ledgers that the owner has named."""


def participant_path(offer: Offer, given: SiteSettings) -> PurePosixPath:
    """The participant's part of its ledger, relative to the agent's folder.

    On a cluster, the part is named after the scratch claim, because it takes over the ledger that
    earlier versions kept on that claim, whichever participant mounts it.
    """
    part = offer.task.participant if given.scratch is None else given.scratch.claim_name
    return _ledger_path(given.ledger or DEFAULT_LEDGER) / part


def describe(folder: RunDir) -> dict[str, str]:
    """What each of the site's ledgers has spent, by the ledger's name."""
    found = {}
    for name in _ledger_names(folder)[:LEDGERS_LIMIT]:
        try:
            known = _read(folder, name)
        except (LedgerError, OSError) as error:
            found[name] = f"The ledger cannot be read: {error}"[:2000]
        else:
            found[name] = ("The ledger is new. " if known.is_new else "") + known.summary()
            if known.owner_limits:
                found[name] += " A task without a budget also needs `fedtrain privacy allow`."
    return found


def check_start(
    folder: RunDir, offer: Offer, given: SiteSettings, consents: Iterable[Consent] = ()
) -> list[str]:
    """Why the task may not start although the consent covers it; empty if it may.

    The coordinator sees the first message, and the owner also the remedy in the second. consents:
    all consents of a site on a cluster.
    """
    if not offer.task.role.traits.reads_people:
        return []
    name = given.ledger or DEFAULT_LEDGER
    path = shlex.quote(str(folder.root / _ledger_path(name)))
    try:
        ledgers = {other: _read(folder, other) for other in _ledger_names(folder)}
        uncounted = _uncounted_claims(folder, offer, given, consents)
    except (LedgerError, OSError) as error:
        return ["the site cannot read its privacy ledger", str(error)[:2000]]
    known = ledgers.get(name)
    # Otherwise a new participant, whose consent names no ledger, would escape the named ones.
    needs_limit = name != DEFAULT_LEDGER or any(one.owner_limits for one in ledgers.values())
    if known is None or (needs_limit and not known.owner_limits):
        return [
            "the data owner has not chosen a privacy limit for this participant",
            "choose another ledger with `fedtrain consent --ledger`, or run "
            f"`fedtrain privacy limit EPSILON --folder {path}`",
        ]
    if not _has_budget(offer) and not known.allows_unbounded(offer.task.uid):
        return [
            "the data owner has set a privacy limit, and the task has no privacy budget",
            f"to allow it, run `fedtrain privacy allow {offer.task.uid} --folder {path}`",
        ]
    if uncounted and known.owner_limits:
        claim = uncounted[0]
        return [
            "the site's privacy ledger lacks earlier trainings",
            f"copy the folder privacy/ of the claim {claim} to {path}/{claim}/privacy",
        ]
    return []


def check_upload(folder: RunDir, offer: Offer, given: SiteSettings) -> Problem | None:
    """Why a finished task's result must stay at the site, or None if it may leave."""
    task = offer.task
    if not task.role.traits.reads_people:
        return None
    try:
        known = ledger.read(folder.root / participant_path(offer, given))
    except (LedgerError, OSError) as error:
        return Problem(reason="LedgerDamaged", message=f"{error}; nothing was sent")
    if not _has_budget(offer):
        if known.allows_unbounded(task.uid):
            return None
        message = "the task has no privacy budget, and a limit is set; nothing was sent"
        return Problem(reason="BudgetRequired", message=message)
    if task.role is Role.EVALUATE:
        return None  # it spends nothing, because `Output` sends its receipt without numbers
    if known.limits_for(task.uid) and not known.has_attempt(task.uid, task.round, task.attempt):
        message = (
            "the site's ledger lacks this update, so it was not sent; the training needs an image "
            "with fedtrain 0.2.0 or later"
        )
        return Problem(reason="LedgerBypassed", message=message)
    try:
        known.check_limits(task.uid)
    except ledger.BudgetSpentError as spent:
        message = f"the update would take the patients to {spent}; nothing was sent"
        return Problem(reason=BUDGET_SPENT, message=message)
    return None


def _has_budget(offer: Offer) -> bool:
    """Whether a privacy budget bounds what the task reveals; it covers no personalization."""
    return offer.task.budget is not None and offer.task.role.traits.within_budget


def _uncounted_claims(
    folder: RunDir, offer: Offer, given: SiteSettings, consents: Iterable[Consent]
) -> list[str]:
    """The scratch claims on which other trainings have kept a ledger that no pod has copied to the
    site. The task's own claim is not among them, because its pods are about to copy it."""
    root, claims = folder.root / participant_path(offer, given).parent, set()
    for consent in consents:
        asked, other = consent.status.asked, consent.spec.give
        has_sent = consent.status.sent.updates or consent.status.sent.earlier
        has_spent = asked is not None and asked.budget is not None and has_sent
        if not has_spent or other.scratch is None or other.scratch == given.scratch:
            continue
        assert asked is not None
        shares_ledger = (other.ledger or DEFAULT_LEDGER) == (given.ledger or DEFAULT_LEDGER)
        if shares_ledger and asked.training != offer.task.uid:
            claims.add(other.scratch.claim_name)
    return sorted(claim for claim in claims if not (root / claim / ledger.FOLDER).exists())


def _ledger_path(name: str) -> PurePosixPath:
    return (
        PurePosixPath("scratch")
        if name == DEFAULT_LEDGER
        else PurePosixPath(NAMED_LEDGERS_DIR, name)
    )


def _ledger_names(folder: RunDir) -> list[str]:
    named = {path.name for path in (folder.root / NAMED_LEDGERS_DIR).glob("*/")} - {DEFAULT_LEDGER}
    return [DEFAULT_LEDGER, *sorted(named)]


def _read(folder: RunDir, name: str) -> Ledger:
    """Read a ledger, after marking it as a site's, so that all its parts count together."""
    root: Path = folder.root / _ledger_path(name)
    ledger.mark_site(root)
    return ledger.read(root)
