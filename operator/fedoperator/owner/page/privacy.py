"""The epsilon that the trainings have spent, against the owner's limit."""

from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.owner.page import terms
from fedoperator.owner.page.terms import Finding
from fedoperator.owner.page.values import Ledger, Need, SitePage, Spending
from fedoperator.report.html import forms, markup, widgets
from fedoperator.report.html.forms import Field, Live
from fedoperator.report.html.markup import Raw, element, join
from fedoperator.report.html.widgets import Tone
from fedtrain.contract import format_epsilon

_MEANING = (
    "Epsilon measures how much everything that was sent with noise can reveal about any one "
    "person: 0 is nothing, smaller is safer, and what is used never comes back. For a sense of "
    "scale, take a guess that a certain person is in your data at all. If it was right 1 time in "
    "100, it can afterwards be right at most about 3 times in 100 at epsilon 1, 17 times at "
    "epsilon 3, and 97 times at epsilon 8, which therefore promises little. For a guess at the "
    "values of somebody who is known to be in your data, such as a diagnosis, epsilon about "
    "doubles."
)
_SCOPE = (
    "Epsilon covers only trainings with noise, and relies on knowing which records belong to the "
    "same person. The total grows with each training, but usually by less than that training's "
    "own epsilon."
)
_LABEL = "Your privacy limit (epsilon)"
_LIMIT = "It caps all trainings together, and holds back those without noise."
_UNBOUNDED = "It has worked on your data without noise, so no epsilon limits what it reveals."


def render(site: SitePage, live: Live | None = None) -> Raw:
    cards = [_render_ledger(ledger, len(site.ledgers) > 1, live) for ledger in site.ledgers]
    if not cards:
        cards = [element("p", "There is no privacy ledger to show.", class_="empty")]
    if site.log is not None and site.log.unlogged:
        cards.append(widgets.notice(terms.explain_unlogged(site.log.unlogged), tone="warn"))
    return join([widgets.paragraph(_MEANING), *cards, *_list_unlisted(site), markup.note(_SCOPE)])


def has_gaps(site: SitePage) -> bool:
    """Whether anything has left that no epsilon covers."""
    spent = [one for ledger in site.ledgers for one in ledger.trainings]
    return any(one.is_unbounded or one.predictable for one in spent) or bool(_list_unlisted(site))


def describe_total(ledger: Ledger) -> str:
    if ledger.spent is None:
        return "Epsilon unknown"
    if ledger.limit is not None:
        return f"Epsilon {format_epsilon(ledger.spent)} of {ledger.limit:.15g} used"
    return f"Epsilon {format_epsilon(ledger.spent)} used" if ledger.spent else "No limit is set"


def choose_tone(ledger: Ledger) -> Tone:
    if ledger.spent is None or ledger.limit is None:
        return "plain"
    return "warn" if ledger.spent >= 0.9 * ledger.limit else "info"


def list_need_fields(need: Need | None) -> list[Field]:
    """The question about the limit in a request. Only the owner types a higher limit."""
    if need is None:
        return []
    hint = f"At {need.epsilon:g}, {terms.explain_epsilon(need.epsilon)}."
    if need.limit is None:
        hint = f"{_LIMIT} This one needs {need.epsilon:g}, and you can raise it later. {hint}"
        field = Field(name="limit", label=_LABEL, hint=hint, value=f"{need.epsilon:g}")
    else:
        hint = f"It is {need.limit:g}, and must rise to {need.epsilon:g} for this training. {hint}"
        field = Field(name="limit", label=_LABEL, hint=hint)
        if need.epsilon <= need.limit:
            field = Field(name="limit", label=_LABEL, hint=_LIMIT, value=f"{need.limit:.15g}")
    shown = Field(name="limit-shown", label="", value=str(need.limit or ""), kind="hidden")
    return [*forms.list_limit_fields(field, need.ledger, need.delta, need.epsilon), shown]


def _render_limit(ledger: Ledger, live: Live) -> Raw:
    field = Field(name="limit", label="New limit (epsilon)", hint=_LIMIT)
    fields = forms.list_limit_fields(field, ledger.name, ledger.delta)
    title = "Change your limit" if ledger.is_own_limit else "Set a limit"
    form = forms.render_limit(live, ledger.name, fields)
    return markup.collapsible(title, form, key=f"ledger-{ledger.name}-limit")


def _render_ledger(ledger: Ledger, is_named: bool, live: Live | None) -> Raw:
    group = "Everybody else" if ledger.name == DEFAULT_LEDGER else f"The group {ledger.name}"
    key, total = f"ledger-{ledger.name}", describe_total(ledger)
    title = f"{group}: {total}" if is_named else total
    if ledger.spent is None:
        shares = (_render_spending(one, None) for one in ledger.trainings)
        return widgets.card(
            title, widgets.paragraph(widgets.prose(ledger.summary)), *shares, key=key
        )
    limit = "You have set no limit, so you can also allow trainings without noise."
    if ledger.is_own_limit:
        limit = "You have set this limit. Your site holds back any update that would exceed it."
    elif ledger.limit is not None:
        limit = (
            "You have set no limit, so the first training's budget serves as one. It does not stop "
            "trainings without noise."
        )
    if ledger.limit is not None and ledger.spent > ledger.limit:
        limit += " More is already used, so no update with noise leaves until you raise it."
    if ledger.spent:
        limit += f" Each figure is a bound that {terms.explain_delta(ledger.delta)}."
    return widgets.card(
        title,
        ledger.limit and widgets.bar(ledger.spent, ledger.limit, total, choose_tone(ledger)),
        markup.note(limit),
        *(_render_spending(one, ledger.limit) for one in ledger.trainings),
        _render_limit(ledger, live) if live else None,
        markup.collapsible("Details from the ledger", ledger.summary, key=f"{key}-summary"),
        key=key,
    )


def _render_spending(spent: Spending, limit: float | None) -> Raw:
    found = []
    if spent.is_unbounded:
        found.append(Finding("No noise", "bad", _UNBOUNDED))
    if spent.is_exempt:
        found.append(Finding("Exempt", "bad", "You have lifted your limit for this training."))
    if spent.predictable:
        why = terms.explain_predictable(spent.predictable)
        found.append(Finding("Predictable noise", "bad", why))
    if spent.colluders is not None:
        found.append(Finding("Shared noise", "info", terms.explain_shared(spent)))
    found += terms.list_caveats(spent.guarantee)
    name, text, bar = terms.name_training(spent.name, spent.uid), None, None
    if spent.epsilon is not None:
        text = f"Epsilon {format_epsilon(spent.epsilon)}"
        bar = limit and widgets.bar(spent.epsilon, limit, text, "plain")
    title = widgets.paragraph(element("span", name), text and element("span", text))
    return element("div", title, bar, *(one.render() for one in found), class_="share")


def _list_unlisted(site: SitePage) -> list[Raw]:
    """Warn of what has left according to the log, although no ledger has it."""
    spent = [one for ledger in site.ledgers for one in ledger.trainings]
    unbounded = {one.uid for one in spent if one.is_unbounded}
    text = " has sent results that no epsilon on this page covers; see the last section."
    return [
        widgets.notice(terms.name_training(sent.name, sent.uid), text, tone="bad")
        for sent in (site.log.sent if site.log else ())
        if sent.uid not in unbounded
        and (sent.updates > sent.noisy or sent.uncharged or sent.scores or sent.metrics)
    ]
