"""What a consent keeps of its request besides the terms, and when a change of that asks again."""

from collections.abc import Iterator

from fedoperator.api.consent import ConsentSpec, ShownRequest
from fedoperator.api.consent_status import Blocker, RequestContext
from fedoperator.sites.records.consent import blockers
from fedoperator.sites.records.consent.blockers import Reason
from fedoperator.sites.records.consent.coverage import Consent

RESTORE_WARNING = (
    "Your site's records are older than what a gateway has heard from it, as after a restore from "
    "a backup. You may have withdrawn or refused this training since, and your privacy ledger may "
    "lack what was spent since. Check both before you allow it. A key holder may have forgotten "
    "which sums it has opened, so it opens no more in the trainings that were under way. If an "
    "agent before 0.8.0 noticed the restore, refuse those trainings yourself."
)
OTHER_FOLDER_WARNING = (
    "A site of this name has taken part at this coordinator before, and this folder has no record "
    "of that. If it was yours, restore its backup, or check your privacy limit and what was spent "
    "before you consent."
)
_LIMIT_WARNING = (
    "Your privacy limit leaves too little room for this training, so it will not start here unless "
    "you raise the limit with `fedtrain privacy limit`."
)


def copy_context(consent: Consent) -> ShownRequest | None:
    """What the status says about the last request, or None if it says nothing."""
    asked, context = consent.status.asked, consent.status.context
    if asked is None or context is None:
        return None
    names = ShownRequest.model_fields.keys() - {"training"}
    return ShownRequest(
        training=asked.training, **context.model_dump(include=names, exclude_none=True)
    )


def keep(consent: Consent) -> ShownRequest | None:
    """The value of spec.shown for an answer to the last request, if the agent follows it."""
    context = consent.status.known_context
    return copy_context(consent) if context.can_keep_request else None


def find(spec: ConsentSpec) -> ShownRequest | None:
    """`spec.shown`, unless an editor has left it from the answer to another training."""
    answered = spec.refuse if spec.allow is None else spec.allow.training
    return spec.shown if spec.shown is not None and spec.shown.training == answered else None


def list_changes(
    shown: ShownRequest | None, context: RequestContext
) -> Iterator[tuple[str, str, str]]:
    """The name, the old text and the new text of a changed purpose or contact. A text that is
    absent, then or now, is no change."""
    for name in ("purpose", "contact") if shown else ():
        old, new = getattr(shown, name), getattr(context, name)
        if old and new and old != new:
            yield name, old, new


def check(spec: ConsentSpec, context: RequestContext) -> list[Blocker]:
    """Why the owner must answer again, although the consent covers the terms."""
    shown = find(spec)
    if context.restore and (shown is None or shown.restore != context.restore):
        message = "the data owner must answer this request again"
        detail = "the site's records seem to have been restored from a backup"
        return [blockers.build(Reason.RESTORED, message, details=[detail])]
    return [
        blockers.build(Reason.NOT_COVERED, f"{name}: it has changed since the owner's consent")
        for name, _, _ in list_changes(shown, context)
    ]


def follows_restore(consent: Consent) -> bool:
    """Whether the site has noticed a restore since the consent was last answered."""
    restore, shown = consent.status.known_context.restore, consent.spec.shown
    return restore is not None and (shown is None or shown.restore != restore)


def list_warnings(consent: Consent) -> Iterator[str]:
    if follows_restore(consent):
        yield RESTORE_WARNING
    context = consent.status.known_context
    if context.follows_other_folder:
        yield OTHER_FOLDER_WARNING
    if context.exceeds_limit:
        yield _LIMIT_WARNING
