"""Says how a request protects the data differently from an earlier consent."""

from collections.abc import Iterator, Sequence

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_permissions import Permissions, TensorNames
from fedoperator.api.privacy import Budget
from fedoperator.common.formatting import join_first, truncate
from fedoperator.sites.records.consent.change import Change
from fedoperator.sites.records.consent.layout import quote

Holders = Sequence[str] | None
"""The key holders of a roster: none if updates are only signed, and None if that is unknown."""


def compare_budgets(old: Permissions, new: Permissions) -> Iterator[Change]:
    before, after = old.budget, new.budget
    if before is not None and after is None:
        text = f"The privacy budget is gone. It was {_describe(before)}; now no noise is added."
        yield Change("Privacy", text, is_weaker=True)
    elif before is None and after is not None:
        yield Change("Privacy", f"There is now a privacy budget of {_describe(after)}.")
    elif before is not None and after is not None and before != after:
        text = f"The privacy budget is now {_describe(after)}; it was {_describe(before)}."
        yield Change("Privacy", text, after.epsilon > before.epsilon or after.delta > before.delta)
    was, noise = old.shared_noise, new.shared_noise
    if noise is not None and was is None:
        text = "Your site would add only a part of the noise, and rely on the others for the rest."
        yield Change("Privacy", text, is_weaker=before is not None)
    elif noise is not None and was is not None and noise != was:
        now, then = (f"{n.rounds} rounds at a rate of {n.sample_rate:g}" for n in (noise, was))
        yield Change("Privacy", f"The shared noise is now for {now}; it was for {then}.")
    elif noise is None and was is not None and after is not None:
        yield Change("Privacy", "The noise is no longer shared: your site adds all of it.")


def _describe(budget: Budget) -> str:
    return f"epsilon {budget.epsilon:.15g} at delta {budget.delta:.15g}"


def compare_rosters(
    old: str | None, new: str | None, old_holders: Holders, new_holders: Holders
) -> Iterator[Change]:
    """old, new: the fingerprints, which cover the key holders."""
    seen = "the coordinator would see each of them"
    if old == new:
        return
    if new is None:
        lost = "signed" if old_holders is not None and not old_holders else "signed or masked"
        yield Change("Updates", f"Updates are no longer {lost}: {seen}.", is_weaker=True)
        return
    if old is None:
        yield Change("Updates", f"Updates are now signed, under the roster {new}.")
        return
    yield Change("Updates", f"The roster is now {new}; it was {old}.")
    may_have_been_sealed = old_holders is None or bool(old_holders)
    if may_have_been_sealed and new_holders is None:
        text = "It is not known yet whether the new roster has secure aggregation."
        yield Change("Updates", text, is_weaker=True)
    elif may_have_been_sealed and not new_holders:
        state = "not" if old_holders is None else "no longer"
        text = f"Updates are {state} masked by secure aggregation: {seen}."
        yield Change("Updates", text, is_weaker=True)
    elif new_holders and old_holders is not None and set(new_holders) != set(old_holders):
        text = f"The key holders are now {list_texts(new_holders)}"
        yield Change("Updates", f"{text}; they were {list_texts(old_holders)}.")


def compare_outputs(old: ConsentSpec, new: ConsentSpec) -> Iterator[Change]:
    assert old.allow is not None
    assert new.allow is not None
    before, after = (one.tensors or TensorNames() for one in (old.allow, new.allow))
    is_wider = before.include is not None and not set(after.include or "*") <= set(before.include)
    if is_wider or not set(before.exclude or ()) <= set(after.exclude or ()):
        yield Change("Sends", "Tensors that had to stay at your site may now leave.", True)
    for verb, was, now in (
        ("Only these tensors leave", before.include, after.include),
        ("These tensors stay at your site", before.exclude, after.exclude),
    ):
        if set(was or ()) != set(now or ()):
            then, since = (list_texts(one) if one else "no such rule" for one in (was, now))
            yield Change("Sends", f"{verb}: {since} (before: {then}).")
    if new.allows_counts != old.allows_counts:
        where = "may now leave" if new.allows_counts else "now stay at"
        yield Change(
            "Sends", f"The counts behind your scores {where} your site.", new.allows_counts
        )
    if (is_shared := new.allows_live_loss) != old.allows_live_loss:
        where = "may now leave" if is_shared else "now stays at"
        yield Change("Sends", f"During a round, the training loss {where} your site.", is_shared)
    if old.leaves is not None and new.leaves is None and new.allow.budget is None:
        yield Change("Sends", "Your list of the metrics that may leave no longer applies.", True)


def list_texts(texts: Sequence[str]) -> str:
    """The first texts, shortened and quoted."""
    return join_first([quote(truncate(text, 120)) for text in texts], 12) or "none"
