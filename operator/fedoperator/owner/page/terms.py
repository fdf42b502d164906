"""Says how a request would protect the data, and how a finished training has protected it."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_status import NetworkReport, RequestContext
from fedoperator.common.formatting import join_names, pluralize
from fedoperator.owner.page.values import Sent, Spending
from fedoperator.report.html import widgets
from fedoperator.report.html.markup import Raw, element, join
from fedoperator.report.html.widgets import Tone
from fedoperator.sites.records.audit.uploads import SEALED, SIGNED
from fedoperator.verdicts import guarantee
from fedtrain.contract import SealingTrust, format_epsilon

_NO_NOISE = "Nothing limits what they reveal about a person, and records can sometimes be rebuilt."
_SEEN = "The coordinator sees each of your updates by itself."
_NETWORKS: dict[str, tuple[str, Tone]] = {
    "Enforced": ("Network restricted", "good"),
    "OpenAtStart": ("Network open at first", "bad"),
    "NotEnforced": ("Network open", "bad"),
    "NotChecked": ("Network not checked", "warn"),
}


@dataclass(frozen=True, slots=True)
class Finding:
    """A verdict in a word or two, and the sentences that explain it."""

    verdict: str
    tone: Tone
    text: str

    @property
    def badge(self) -> Raw:
        return widgets.badge(self.verdict, self.tone)

    def render(self) -> Raw:
        return element("p", self.badge, " ", self.text, class_="finding")


def explain_delta(delta: float) -> str:
    if delta > 0.01:
        return f"may fail with a chance of {100 * delta:.15g}%"
    return f"may fail with a chance of 1 in {math.floor(round(1 / max(delta, 1e-15), 3)):,}"


def explain_epsilon(epsilon: float) -> str:
    """What epsilon can make of a guess with a prior of 1%, by Bayes' rule."""
    percent = 100 / (1 + 99 * math.exp(-epsilon))
    return f"a 1% suspicion that somebody is in your data can grow to about {percent:.0f}% at most"


def name_training(name: str, uid: str) -> Raw:
    """A training's name, with the start of its uid because names may repeat."""
    start = uid.rpartition(":")[2][:8]  # a shared ledger puts the other site's name in front
    return join([element("span", name or "Unnamed training"), element("small", f"ID {start}")], " ")


def judge_request(allow: Permissions, context: RequestContext) -> list[Finding]:
    """The noise and the sealing that a request's consent would require."""
    if not allow.only_evaluates:
        caveats = list_caveats(guarantee.judge_request(allow, context))
        return [_judge_budget(allow), *caveats, _judge_roster(allow, context)]
    if allow.budget is None:
        return [Finding("No noise", "warn", "Scores leave exactly as they were measured.")]
    return [Finding("Scores stay here", "good", "This training adds nothing to your epsilon.")]


def list_caveats(found: guarantee.Guarantee) -> list[Finding]:
    return [Finding("Epsilon does not hold", "bad", text) for text in found.explain()]


def label_network(report: NetworkReport | None, text: str = "") -> Finding:
    """The verdict of a cluster's network check, with the `text` that explains it."""
    return Finding(*_NETWORKS[(report or NetworkReport()).verdict], text)


def _judge_budget(allow: Permissions) -> Finding:
    if allow.budget is None:
        return Finding("No noise", "bad", f"The updates would leave without noise. {_NO_NOISE}")
    most = f"at most epsilon {allow.budget.epsilon:.15g} (smaller is safer)"
    most += f", a bound that {explain_delta(allow.budget.delta)}"
    if allow.shared_noise is None:
        text = f"Random noise limits what the updates reveal about any one person to {most}."
        return Finding("Noise", "good", text)
    text = (
        f"Random noise limits what the sum of all updates reveals about any one person to {most}. "
        "Your site adds only a part of it, so this relies on secure aggregation and on the other "
        "sites. The exact terms say what remains if they fail."
    )
    return Finding("Shared noise", "info", text)


def _judge_roster(allow: Permissions, context: RequestContext) -> Finding:
    if allow.roster is None:
        return Finding("No secure aggregation", "warn", _SEEN)
    if context.key_holders is not None and not context.key_holders:
        text = f"{_SEEN} They are signed, which shows who sent them."
        return Finding("No secure aggregation", "warn", text)
    trust = guarantee.judge_sealing(context.key_holders or (), context.exposure, context.minimum)
    if context.proposed_roster and not context.is_roster_read:
        text = "The roster says who can open your updates, and you have not accepted it yet."
        return Finding(
            "Members not confirmed yet",
            "warn",
            f"{text} {trust.explain()}" if context.key_holders else text,
        )
    if context.key_holders is None or not context.is_roster_read:
        claim = "may be" if context.key_holders is None else "are, the coordinator says,"
        text = (
            f"The updates {claim} masked so that it sees only their sum. This page cannot confirm "
            "that from your site's own list of keys (the roster), so ask your administrator."
        )
        then = f" {trust.explain()}" if context.key_holders else ""
        return Finding("Secure aggregation not confirmed", "warn", text + then)
    return _explain_sealing(context.key_holders, trust, has_noise=allow.budget is not None)


def _explain_sealing(
    holders: Sequence[str], trust: SealingTrust, start: str = "", *, has_noise: bool
) -> Finding:
    names = f" ({join_names(holders, 3)})" if holders else ""
    text = (
        f"{start}The key holders{names} open only the sum of several participants' updates, which "
        f"hides yours unless the others in it reveal theirs. {trust.explain()} "
        f"{guarantee.UNCHECKED}"
    )
    if not has_noise:
        text += " Without noise, a dishonest coordinator can learn much by comparing sums."
    if trust.is_weakened:
        return Finding("Weak secure aggregation", "warn", text)
    return Finding("Secure aggregation", "good", text)


def judge_sent(sent: Sent, spent: Sequence[Spending]) -> list[Finding]:
    """The noise and the sealing of what has left. spent: the training's entries in the ledgers."""
    found = []
    if sent.updates:
        noise = _judge_noise(sent, spent)
        caveats = dict.fromkeys(one for own in spent for one in list_caveats(own.guarantee))
        sealing = _judge_sealing(sent, spent, has_noise=noise.tone in ("good", "info"))
        found = [noise, *caveats, sealing]
    if sent.scores or sent.metrics:
        text = "The scores and counts left exactly as measured, and the coordinator can read them."
        found.append(Finding("Scores without noise", "warn", text))
    return found


def _judge_noise(sent: Sent, spent: Sequence[Spending]) -> Finding:
    if plain := sent.updates - sent.noisy:
        return Finding("No noise", "bad", f"{_count(plain, sent)} left without noise. {_NO_NOISE}")
    if any(one.is_unbounded for one in spent):
        text = "Your privacy ledger says that this training has also worked without noise."
        return Finding("No limit", "bad", text)
    charged = [one for one in spent if one.epsilon is not None]
    if sent.uncharged != 0 or not charged:
        why = "cannot be read here"
        if sent.uncharged is not None:
            why = f"lacks {sent.uncharged or sent.updates} of them"
        text = f"The training asked for noise in its updates, but your privacy ledger {why}."
        return Finding("Noise not confirmed", "warn" if sent.uncharged is None else "bad", text)
    if predictable := sum(one.predictable for one in charged):
        return Finding("Predictable noise", "bad", explain_predictable(predictable))
    worst = max(charged, key=lambda one: one.epsilon or 0)
    text = (
        "Random noise in the updates limits what they reveal about any one person (differential "
        f"privacy). Your site's own ledger counts epsilon {format_epsilon(worst.epsilon or 0)}."
    )
    if worst.colluders is None:
        return Finding("Noise", "good", text)
    return Finding("Shared noise", "info", f"{text} {explain_shared(worst)}")


def explain_predictable(updates: int) -> str:
    return (
        f"{pluralize(updates, 'update')} had the predictable noise of an older fedtrain. Whoever "
        "saw one may be able to remove its noise, so the epsilon does not hold."
    )


def explain_unlogged(results: int) -> str:
    return (
        f"Your consents count {pluralize(results, 'result')} that the log does not list, because "
        "the log was begun later, or was replaced. This page cannot say what "
        "left then, or how it was protected."
    )


def explain_shared(spent: Spending) -> str:
    return (
        "Your site added only its part of the noise, so this holds if one key holder is honest and "
        f"at most {pluralize(spent.colluders or 0, 'other participant')} cheated. If not, your own "
        f"noise gives {spent.unsealed}."
    )


def _judge_sealing(sent: Sent, spent: Sequence[Spending], *, has_noise: bool) -> Finding:
    protected, unrecorded = sent.totals.protection, sent.totals.protection[None]
    if protected[SEALED] == sent.updates:
        minimum = min((one.minimum for one in spent if one.minimum), default=None)
        trust = guarantee.judge_sealing(sent.holders, sent.exposure, minimum)
        start = "Every update was masked (encrypted) and signed. "
        return _explain_sealing(sent.holders, trust, start, has_noise=has_noise)
    if not (seen := sent.updates - protected[SEALED] - unrecorded):
        text = f"{_count(unrecorded, sent)} left under an older agent, which did not log this."
        return Finding("Secure aggregation unknown", "warn", text)
    signed = " They were signed, which shows who sent them." if protected[SIGNED] == seen else ""
    text = f"{_count(seen, sent)} left unmasked, so the coordinator could read each by itself."
    unknown = f" The log does not say for {unrecorded:,} more." if unrecorded else ""
    return Finding("No secure aggregation", "warn", text + signed + unknown)


def _count(part: int, sent: Sent) -> str:
    if part < sent.updates:
        return f"{part:,} of {sent.updates:,} updates"
    return "The update" if part == 1 else "All updates"
