"""The parts that pages are built from: sections, cards, notices and bars.

All of them escape their arguments, and their look is in shell.css.
"""

from collections.abc import Iterable
from typing import Literal

from fedoperator.report.html.markup import Cell, Code, Raw, element, join

Tone = Literal["plain", "info", "good", "warn", "bad"]
"""A colour that supports the words beside it, and never replaces them."""


def heading(title: Cell, *lede: Cell) -> Raw:
    """The page's title and the line below it."""
    return join([element("h1", title), element("p", *lede, class_="lede")])


def section(key: str, title: Cell, *inside: Cell) -> Raw:
    return element("section", element("h2", title), *inside, id=key)


def card(title: Cell, *inside: Cell, tone: Tone = "plain", key: str | None = None) -> Raw:
    return element("article", element("h3", title), *inside, class_=f"card {tone}", id=key)


def notice(*inside: Cell, tone: Tone = "info", key: str | None = None) -> Raw:
    return element("div", *inside, class_=f"notice {tone}", id=key)


def answer(headline: Cell, detail: str) -> Raw:
    """A card's answer in large type, and a sentence about it."""
    return join([element("p", headline, class_="big"), element("p", prose(detail))])


def badge(text: str, tone: Tone = "plain") -> Raw:
    return element("strong", text, class_=f"badge {tone}")


def paragraph(*inside: Cell) -> Raw:
    return element("p", *inside)


def prose(text: str) -> Raw:
    """A message written for a terminal, with its `quoted` parts set as code."""
    parts = text.split("`")
    if len(parts) % 2 == 0:
        return join([text])
    return join(Code(part) if index % 2 else part for index, part in enumerate(parts))


def bullets(items: Iterable[Cell]) -> Raw:
    listed = [element("li", item) for item in items]
    return element("ul", *listed) if listed else Raw()


def facts(pairs: Iterable[tuple[Cell, Cell]]) -> Raw:
    """Terms with their details beside them. A term without a detail is left out."""
    rows = [
        element("div", element("dt", term), element("dd", detail))
        for term, detail in pairs
        if detail not in (None, "")
    ]
    return element("dl", *rows, class_="facts")


def bar(value: float, limit: float, label: str, tone: Tone = "info") -> Raw:
    """A bar filled to `value` of `limit`. Only screen readers get the label."""
    return element("progress", value=value, max=limit, aria_label=label, class_=tone)


def code_block(text: str) -> Raw:
    return element("pre", Code(text))


def diff(lines: Iterable[str]) -> Raw:
    """The lines of a unified diff, with additions and removals marked."""
    tags = {"+": "ins", "-": "del"}
    marked = (element(tags.get(line[:1], "span"), line.rstrip("\n"), "\n") for line in lines)
    return element("pre", *marked)
