"""Writes the forms of the pages that `fedtrain ui` serves; live.js sends them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal
from urllib.parse import quote

from fedoperator.api.training import Training
from fedoperator.report import markup
from fedoperator.report.markup import Cell, Raw, element


@dataclass(frozen=True, slots=True, kw_only=True)
class Live:
    """What makes a page live. Without it, a page has no buttons, records or logs of scripts.

    Args:
        root: The path that all URLs begin with, which holds the token and ends with a slash.
        links: The title and URL of each page for the navigation.
        problems: Why a trial has ended without a report, by the name of its consent.
        suspended: Whether a training is asked to be suspended, where its spec does not tell.
        is_opening: Whether a reader waits for the page, which then refreshes itself.
    """

    root: str
    links: Sequence[tuple[str, str]] = ()
    problems: Mapping[str, str] = field(default_factory=dict)
    suspended: Mapping[str, bool] = field(default_factory=dict)
    is_opening: bool = False

    @property
    def log_url(self) -> str:
        return f"{self.root}site/log.csv"

    def training_url(self, name: str) -> str:
        return f"{self.root}trainings/{quote(name, safe='')}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Field:
    """An input with the `value` that it starts with. A ticked checkbox has the value `on`."""

    name: str
    label: str
    hint: str = ""
    value: str = ""
    kind: Literal["text", "lines", "date", "checkbox"] = "text"
    is_folded: bool = False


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


def render_answer(live: Live, form: RequestForm) -> Raw:
    """The inputs of a request, with the buttons Try it, Allow and Refuse."""
    name, key, url = form.name, f"answer-{form.name}", f"{live.root}site"
    usual, folded = (
        [_render_field(key, one) for one in form.fields if one.is_folded == is_folded]
        for is_folded in (False, True)
    )
    more = element("div", *folded, class_="fields")
    changed = element(
        "div",
        element("p", "This request has changed while the page was open. Read it again first."),
        element("button", "I have read the new request", type="button", data_reread=True),
        class_="notice bad changed",
        role="alert",
        data_keep=True,
        hidden=True,
    )
    trial = f"Run the coordinator's program for {name} once on your data? No result leaves."
    refusal = f"Refuse {name}? Any of its work at your site stops."
    buttons = (
        _render_button(f"{url}/stop", "Stop the trial")
        if form.is_trying
        else _render_button(f"{url}/try", "Try it", trial),
        _render_button(f"{url}/allow", "Allow", f"Allow {name} to use your data?", "primary"),
        _render_button(f"{url}/refuse", "Refuse", refusal, "danger"),
    )
    return _render_form(
        key,
        f"Answer the request {name}",
        {"name": name, "training": form.training, "shown": form.shown},
        element("div", *usual, class_="fields"),
        markup.collapsible("More settings", more, key=f"{key}-more") if folded else None,
        changed,
        element("div", *buttons, class_="actions"),
        element("p", live.problems.get(name), class_="problem", role="status"),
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


def _render_field(form: str, one: Field) -> Raw:
    key = f"{form}-{one.name}"
    label = element("label", one.label, for_=key)
    about = f"{key}-problem {key}-hint"
    common = {"id": key, "name": one.name, "aria_describedby": about, "spellcheck": "false"}
    if one.kind == "checkbox":
        parts = [element("input", type="checkbox", checked=bool(one.value), **common), label]
    elif one.kind == "lines":
        parts = [label, element("textarea", one.value, rows=3, **common)]
    else:
        parts = [label, element("input", type=one.kind, value=one.value, **common)]
    hint = element("small", one.hint, id=f"{key}-hint")
    problem = element("p", id=f"{key}-problem", class_="problem", data_keep=True)
    return element("div", *parts, problem, hint, class_=f"field {one.kind}", id=f"{key}-field")
