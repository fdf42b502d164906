"""Writes the forms of the pages that `fedtrain ui` serves; live.js sends them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal
from urllib.parse import quote

from fedoperator.api.training import Training
from fedoperator.report.html import markup
from fedoperator.report.html.markup import Cell, Raw, element


@dataclass(frozen=True, slots=True, kw_only=True)
class Live:
    """What makes a page live. Without it, a page has no buttons, records or logs of scripts.

    Args:
        root: The path that all URLs begin with, which holds the token and ends with a slash.
        links: The title and URL of each page for the navigation.
        command: What serves the page again after its server has ended.
        problems: Why a trial has ended without a report, by the name of its consent.
        suspended: Whether a training is asked to be suspended, where its spec does not tell.
        is_opening: Whether a reader waits for the page, which then refreshes itself.
    """

    root: str
    links: Sequence[tuple[str, str]] = ()
    command: str = ""
    problems: Mapping[str, str] = field(default_factory=dict)
    suspended: Mapping[str, bool] = field(default_factory=dict)
    is_opening: bool = False

    def training_url(self, name: str) -> str:
        return f"{self.root}trainings/{quote(name, safe='')}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Field:
    """An input with the `value` that it starts with. A ticked checkbox has the value `on`.

    Args:
        choices: The entries of a menu after `blank`, its empty one, or suggestions for a text.
        is_alternative: Whether it replaces the field before it, and so stands right below that.
    """

    name: str
    label: str
    hint: str = ""
    value: str = ""
    kind: Literal["text", "lines", "date", "checkbox", "menu", "hidden"] = "text"
    choices: Sequence[str] = ()
    blank: str = ""
    is_folded: bool = False
    is_required: bool = False
    is_alternative: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestForm:
    """The form that answers a request.

    Args:
        name: The consent's name.
        training: The uid of the training that asks.
        shown: A digest of the request as the page shows it, to which a click is bound.
    """

    name: str
    training: str
    shown: str
    fields: Sequence[Field] = ()
    is_trying: bool = False


def list_limit_fields(limit: Field, ledger: str, delta: float, needed: float = 0) -> list[Field]:
    """The input `limit` for a ledger, which takes no number below `needed`."""
    facts = {"limit-ledger": ledger, "limit-delta": str(delta), "limit-needed": str(needed)}
    return [limit, *(Field(name=k, label="", value=v, kind="hidden") for k, v in facts.items())]


def render_answer(live: Live, form: RequestForm, *, has_passed: bool = False) -> Raw:
    """The inputs of a request, with the buttons Try it, Allow and Refuse. Allow stands out only
    once a trial `has_passed`."""
    name, url = form.name, f"{live.root}site"
    trial = f"Run the coordinator's program for {name} once on your data? No result leaves."
    refusal = f"Refuse {name}? Any of its work at your site stops."
    styles = ("", "primary") if has_passed else ("primary", "")
    buttons = (
        _render_button(f"{url}/stop", "Stop the trial")
        if form.is_trying
        else _render_button(f"{url}/try", "Try it", trial, styles[0]),
        _render_button(f"{url}/allow", "Allow", f"Allow {name} to use your data?", styles[1]),
        _render_button(f"{url}/refuse", "Refuse", refusal, "danger"),
    )
    return _render_settings(live, form, "answer", *buttons)


def render_change(live: Live, form: RequestForm) -> Raw:
    """The folded settings of an allowed training."""
    question = (
        f"Use these settings for the next tasks of {form.name}? "
        "If they change the data or how it is read, unsent work is discarded."
    )
    button = _render_button(f"{live.root}site/change", "Save settings", question, "primary")
    inside = _render_settings(live, form, "change", button)
    return markup.collapsible("Change settings", inside, key=f"settings-{form.name}")


def render_roster(live: Live, name: str, fields: Sequence[Field]) -> Raw:
    key, title = f"accept-{name}", "Accept the roster"
    button = _render_button(f"{live.root}site/roster", title, style="primary")
    return _render_form(key, title, {"name": name}, _render_fields(key, fields), button)


def render_limit(live: Live, ledger: str, fields: Sequence[Field]) -> Raw:
    key, question = f"limit-{ledger}", "Set this limit? What trainings use never comes back."
    button = _render_button(f"{live.root}site/limit", "Set the limit", question)
    title = f"Limit of the ledger {ledger}"
    return _render_form(key, title, {}, _render_fields(key, fields), button)


def render_settle(live: Live, name: str, uid: str, fields: Sequence[Field]) -> Raw:
    """The two answers to the training `uid`, which the ledger of the consent `name` lacks."""
    key, url = f"settle-{name}", f"{live.root}site"
    other = "Is nobody from that training in your data? If anybody is, your limit fails them."
    buttons = (
        _render_button(f"{url}/charge", "Count it", "Count its whole budget?", "primary"),
        _render_button(f"{url}/other-people", "These are other people", other),
    )
    inside = _render_fields(key, fields), element("div", *buttons, class_="actions")
    return _render_form(key, "Settle the ledger", {"name": name, "missing": uid}, *inside)


def render_exempt(live: Live, form: RequestForm) -> Raw:
    title = "Exempt it from your limit"
    question = f"Let {form.name} work without noise? Nothing then limits what it reveals."
    button = _render_button(f"{live.root}site/exempt", title, question, "danger")
    hidden = {"name": form.name, "training": form.training}
    return _render_form(f"exempt-{form.name}", title, hidden, button)


def _render_settings(live: Live, form: RequestForm, verb: str, *buttons: Raw) -> Raw:
    key, title = f"{verb}-{form.name}", f"{verb.capitalize()} {form.name}"
    usual, folded = (
        [one for one in form.fields if one.is_folded == is_folded] for is_folded in (False, True)
    )
    more = markup.collapsible("More settings", _render_fields(key, folded), key=f"{key}-more")
    changed = element(
        "div",
        element("p", "This request has changed while the page was open. Read it again first."),
        element("button", "I have read the new request", type="button", data_reread=True),
        class_="notice bad changed",
        role="alert",
        data_keep=True,
        hidden=True,
    )
    return _render_form(
        key,
        title,
        {"name": form.name, "training": form.training, "shown": form.shown},
        _render_fields(key, usual),
        more if folded else None,
        changed,
        element("div", *buttons, class_="actions"),
        element("p", live.problems.get(form.name), class_="problem", role="status"),
    )


def render_withdraw(live: Live, form: RequestForm) -> Raw:
    question = f"Withdraw your consent to {form.name}? Its work stops, and nothing more is sent."
    button = _render_button(f"{live.root}site/withdraw", "Withdraw", question, "danger")
    title = f"Withdraw the consent {form.name}"
    return _render_form(f"withdraw-{form.name}", title, {"name": form.name}, button)


def render_suspend(live: Live, training: Training) -> Raw:
    """The button Suspend or Resume, or nothing for a training that has ended."""
    if training.status.terminal:
        return Raw()
    name, url = training.name, live.training_url(training.name)
    button = (
        _render_button(f"{url}/resume", "Resume")
        if live.suspended.get(name, training.spec.suspend)
        else _render_button(f"{url}/suspend", "Suspend", f"Suspend {name}? Running tasks stop.")
    )
    return _render_form(f"suspend-{name}", f"Suspend or resume {name}", {}, button)


def _render_form(key: str, title: str, hidden: Mapping[str, str], *inside: Cell) -> Raw:
    return element(
        "form",
        *(element("input", type="hidden", name=name, value=text) for name, text in hidden.items()),
        *inside,
        element("p", class_="problem", role="alert", data_error=True, data_keep=True),
        element("noscript", "The buttons need JavaScript."),
        id=key,
        class_="live",
        aria_label=title,
        method="post",
        autocomplete="off",
    )


def _render_button(url: str, title: str, question: str | None = None, style: str = "") -> Raw:
    return element("button", title, class_=style or None, formaction=url, data_confirm=question)


def _render_fields(form: str, fields: Sequence[Field]) -> Raw:
    cells: dict[str, list[Raw]] = {}
    for one in (one for one in fields if one.kind != "hidden"):
        key = next(reversed(cells)) if one.is_alternative else f"{form}-{one.name}-cell"
        cells.setdefault(key, []).append(_render_field(form, one))
    hidden = (one for one in fields if one.kind == "hidden")
    return element(
        "div",
        *(element("div", *inside, id=key) for key, inside in cells.items()),
        *(element("input", type="hidden", name=one.name, value=one.value) for one in hidden),
        class_="fields",
    )


def _render_field(form: str, one: Field) -> Raw:
    key = f"{form}-{one.name}"
    label = element("label", one.label, for_=key)
    common: dict[str, str | bool] = {"id": key, "name": one.name, "required": one.is_required}
    common |= {"aria_describedby": f"{key}-problem {key}-hint", "spellcheck": "false"}
    if one.kind == "checkbox":
        parts = [element("input", type="checkbox", checked=bool(one.value), **common), label]
    elif one.kind == "lines":
        parts = [label, element("textarea", one.value, rows=3, **common)]
    elif one.kind == "menu":
        # With ids, a refresh that adds entries leaves the chosen one alone.
        options = (
            element(
                "option",
                text or one.blank,
                value=text,
                selected=text == one.value,
                id=f"{key}={text}",
            )
            for text in dict.fromkeys(["", *one.choices, one.value])
        )
        parts = [label, element("select", *options, **common)]
    else:
        parts = [label, element("input", type=one.kind, value=one.value, **common)]
        if offers := [element("button", c, type="button", data_fill=key) for c in one.choices]:
            parts.append(element("div", "Choose:", *offers, class_="offers"))
    hint = element("small", one.hint, id=f"{key}-hint")
    problem = element("p", id=f"{key}-problem", class_="problem", data_keep=True)
    return element("div", *parts, problem, hint, class_=f"field {one.kind}", id=f"{key}-field")
