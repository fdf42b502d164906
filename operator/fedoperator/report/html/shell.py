"""The shell of every page: one HTML document that loads no other file."""

import base64
import functools
import hashlib
import importlib.resources
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from fedoperator.report.html import markup, widgets
from fedoperator.report.html.forms import Live
from fedoperator.report.html.markup import Cell, Raw, element
from fedtrain import contract


@dataclass(frozen=True, slots=True, kw_only=True)
class Page:
    """What a page puts into the shell.

    Args:
        navigation: The label of each link in the top bar, by the id of its target.
        scripts: Files in `report/assets`, which share one scope.
        styles: Files in `report/assets` that add to shell.css.
    """

    title: str
    header: Cell
    body: Cell
    footer: Cell = None
    navigation: Mapping[str, str] = field(default_factory=dict)
    scripts: Sequence[str] = ()
    styles: Sequence[str] = ()


def render(page: Page, live: Live | None = None) -> str:
    """The document, as a file or, with `live`, for `fedtrain ui`."""
    styles = ("shell.css", *page.styles, *(["live.css"] if live else []))
    style = "".join(map(_read_asset, styles))
    names = ("shell.js", *page.scripts, *(["live.js"] if live else []))
    script = '"use strict";\n(() => {\n' + "\n".join(map(_read_asset, names)) + "})();\n"
    # The policy lets the browser use only the page's own script and style, even if a name or a
    # message were to reach the page as HTML.
    policy = (
        f"default-src 'none'; script-src {_hash(script)}; style-src {_hash(style)}; img-src data:; "
        "base-uri 'none'; form-action 'none'"
    ) + ("; connect-src 'self'" if live else "")
    return f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{policy}">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="referrer" content="no-referrer">
<link rel="icon" href="data:,">
{element("title", page.title)}
<style>{style}</style>
</head>
{_render_body(page, live, Raw(f"<script>{script}</script>"))}
</html>
"""


def render_message(title: str, message: str) -> str:
    """A page that only says what went wrong."""
    body = widgets.notice(widgets.prose(message), tone="bad")
    return render(Page(title=title, header=element("h1", title), body=body))


def _render_body(page: Page, live: Live | None, script: Raw) -> Raw:
    sections = [(label, f"#{key}") for key, label in page.navigation.items()]
    targets = [*(live.links if live else ()), *sections]
    links = markup.join((element("a", label, href=url) for label, url in targets), " ")
    hint = "Light, dark or system theme"
    bar = element(
        "div",
        element("span", "fedtrain", class_="brand"),
        element("nav", links, aria_label="Sections") if links else None,
        element("button", "Theme", type="button", id="theme", title=hint, data_keep=True),
        class_="bar",
        id="bar",
    )
    footer = markup.join([page.footer, f"fedtrain {contract.VERSION}."], " ")
    return element(
        "body",
        bar,
        element("header", page.header, id="header"),
        element("main", page.body, id="main"),
        element("footer", footer, id="footer"),
        script,
        data_command=live.command if live else None,
    )


@functools.cache
def _read_asset(name: str) -> str:
    assets = importlib.resources.files("fedoperator.report") / "assets"
    return (assets / name).read_text(encoding="utf-8")


def _hash(text: str) -> str:
    digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
    return f"'sha256-{digest}'"
