"""Collects what the data owner needs to judge a request, but what no consent covers."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from fedoperator.api.consent_status import RequestContext
from fedoperator.common import escape
from fedoperator.protocol.notices import TrainingNotice
from fedoperator.protocol.offers import Offer
from fedoperator.sites.records.consent.coverage import Consent
from fedtrain.contract import Role


@dataclass(frozen=True, slots=True)
class Coordinator:
    """The gateway's address, and functions that return its notices and rosters by training uid."""

    url: str | None = None
    list_notices: Callable[[], Mapping[str, TrainingNotice] | None] = lambda: None
    list_rosters: Callable[[], Mapping[str, str]] = dict

    def describe(self, offer: Offer, old: Consent) -> RequestContext:
        """What the coordinator says about the training. An older gateway sends no notices, and its
        offers name the key holders only when they ask for an update."""
        task, asked = offer.task, old.status.asked
        is_same = asked is not None and asked.training == task.uid
        known = old.status.context if is_same and old.status.context else RequestContext()
        rounds, holders = task.budget["rounds"] if task.budget else None, known.key_holders
        if known.rounds == 0:  # this never changes, but notices may be missing for a while
            rounds = 0
        notices, exposure = self.list_notices(), known.exposure
        if notices is not None and (notice := notices.get(task.uid)) is not None:
            rounds, holders = notice.rounds, list(notice.key_holders)
            exposure = notice.exposure.merge(exposure) if notice.exposure else exposure
            if (said := notice.introduction) is not None:
                known = known.replace(
                    purpose=said.purpose and escape.line(" ".join(said.purpose.split()))[:300],
                    contact=said.contact and escape.line(" ".join(said.contact.split()))[:200],
                    members=list(said.members) or None,
                    shares_result=said.shares_result,
                    start=said.start,
                )
        if rounds == 0 and task.role not in (Role.INIT, Role.EVALUATE):
            rounds = None  # the offer contradicts the notice
        if task.role is Role.TRAIN:
            named = (task.sealing or {}).get("holders")
            first = named[:3] if isinstance(named, list) else []
            holders = [escape.line(str(name))[:253] for name in first]
        return RequestContext(
            coordinator=self.url and self.url[:2048],
            purpose=known.purpose,
            contact=known.contact,
            members=known.members,
            shares_result=known.shares_result,
            start=known.start,
            proposed_roster=self.list_rosters().get(task.uid, known.proposed_roster),
            rounds=rounds,
            key_holders=None if task.roster is None else holders,
            exposure=exposure,
            can_set_person=True,
            can_set_live_loss=True,
            can_set_encoding=True,
            can_set_file=True,
            can_keep_request=True,
            can_name_author=True,
            probes=True if task.budget is not None and rounds != 0 else None,
        )


def with_context(consent: Consent, context: RequestContext) -> Consent:
    """Record the context of a request. An evaluation without rounds asks for no right to train."""
    asked = consent.status.asked
    if context.rounds == 0 and asked is not None:
        consent = consent.with_status(asked=asked.replace(roles=["Init", "Evaluate"]))
    return consent.with_status(context=context)
