"""Reads a site's privacy ledgers for the owner's page, as `fedtrain privacy show` does."""

import math
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_status import MissingTraining
from fedoperator.api.guarantee import Exposure
from fedoperator.common import escape
from fedoperator.owner.page import values
from fedoperator.owner.state.audit import Charges
from fedoperator.sites.records.ledger import logged_spending, spending
from fedtrain.contract import BudgetSettings
from fedtrain.contract.spending import PrivateTraining
from fedtrain.privacy import accounting
from fedtrain.privacy.accounting import shares
from fedtrain.privacy.ledger import Ledger as Ledger
from fedtrain.privacy.ledger import LedgerError as LedgerError
from fedtrain.privacy.ledger import gaps


def describe_losses(root: Path) -> dict[str, values.Ledger]:
    """The ledgers that lack part of the log, and so have no total. Raises LedgerError and
    OSError."""
    return {
        name: values.Ledger(
            name=name,
            summary=one.summarize(),
            limit=one.limit.epsilon if one.limit else None,
            delta=one.limit.delta if one.limit else 1e-5,
        )
        for name, one in logged_spending.find_losses(root).items()
    }


def count_charges(ledgers: Mapping[str, Ledger]) -> Charges:
    charges: dict[str, Counter[tuple[int, int]]] = {}
    for part in (part for known in ledgers.values() for part in known.site):
        for update in part.updates:
            charges.setdefault(update.uid, Counter())[update.round, update.attempt] += 1
    return charges


def describe(
    name: str, known: Ledger, names: Mapping[str, str], exposures: Mapping[str, Exposure | None]
) -> values.Ledger:
    """names: those of the trainings by uid, because an exemption has none."""
    entries = [entry for one in known.site for entry in (*one.counts, *one.updates)]
    unbounded = [entry for one in known.site for entry in one.unbounded]
    named = {one.uid: one.training for one in (*unbounded, *entries) if one.training}
    limit = known.limit
    delta = min((one.delta for one in entries), default=1e-5) if limit is None else limit.delta
    return values.Ledger(
        name=name,
        summary=known.summary(),
        spent=known.epsilon(delta),
        limit=None if limit is None else limit.epsilon,
        delta=delta,
        is_own_limit=bool(known.owner_limits),
        trainings=[
            _describe_training(
                known, uid, named.get(uid) or names.get(uid, ""), delta, exposures.get(uid)
            )
            for uid in dict.fromkeys(one.uid for one in (*unbounded, *entries))
        ],
    )


def find_need(
    name: str,
    ledgers: Mapping[str, Ledger],
    allow: Permissions,
    missing: MissingTraining | None,
    lost: values.Ledger | None,
) -> values.Need | None:
    """The limit that the ledger `name` needs for a request, and for charging a `missing` training.
    It is None if the owner has set one with enough room. Raises ValueError for an unusable budget.

    lost: what the ledger lacks. A limit that only the audit log still has is the owner's last word.
    """
    known, budget = ledgers.get(name) or Ledger(folder=Path(name)), allow.budget
    has_begun = any(one.uid == allow.training for part in known.site for one in part.updates)
    if has_begun or allow.only_evaluates:
        budget = None
    if budget is None and missing is None:
        return None
    limit = known.limit
    if missing is not None:
        training = PrivateTraining(**missing.model_dump(exclude={"participant"}), accepted={})
        known = gaps.add_whole_budget(known, training, "")
    delta = 1e-5 if limit is None else limit.delta
    present, is_own = limit.epsilon if limit else None, bool(known.owner_limits)
    if lost is not None and lost.limit is not None:
        present, delta, is_own = lost.limit, lost.delta, False
    whole = least = [event for part in known.site for event in part.events()]
    if budget is not None and (noise := allow.shared_noise) is not None:
        settings = BudgetSettings(epsilon=budget.epsilon, delta=budget.delta, rounds=noise.rounds)
        # The sum's noise is the same for every roster.
        share = shares.compute_share(settings, noise.sample_rate, 2, 1)
        whole = least = [*whole, (share.noise, share.rate, noise.rounds)]
    elif budget is not None:
        fewest = accounting.MIN_SHARE * budget.epsilon
        least = [*least, accounting.whole_budget_event(fewest, budget.delta)]
        whole = [*whole, accounting.whole_budget_event(budget.epsilon, budget.delta)]
    if is_own and limit and accounting.epsilon(least, delta) <= limit.epsilon:
        return None
    epsilon = math.ceil(10 * accounting.epsilon(whole, delta)) / 10
    return values.Need(ledger=name, epsilon=epsilon, delta=delta, limit=present)


def _describe_training(
    known: Ledger, uid: str, name: str, delta: float, exposure: Exposure | None
) -> values.Spending:
    """delta: that of the ledger, because a coordinator can shrink epsilon with a larger one."""
    entries = [one for part in known.site for one in (*part.updates, *part.counts)]
    has_spent = any(one.uid == uid for one in entries)
    shared = [update for part in known.site for update in part.shared_of(uid)]
    unbounded = [one for part in known.site for one in part.unbounded if one.uid == uid]
    return values.Spending(
        name=escape.line(name),
        uid=escape.line(uid),
        epsilon=known.site_epsilon(delta, uid) if has_spent else None,
        is_unbounded=any(one.training for one in unbounded),
        is_exempt=any(one.allowed for one in unbounded),
        predictable=sum(one.uid == uid for part in known.site for one in part.predictable_lines),
        colluders=min((update.colluders for update in shared), default=None),
        unsealed=known.totals(delta, uid).format_unsealed() if shared else "",
        minimum=min((one.minimum for one in shared if not gaps.is_whole_budget(uid)), default=None),
        guarantee=spending.judge(shared, exposure if has_spent else None),
    )
