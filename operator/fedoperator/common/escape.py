"""Escapes untrusted text so that it cannot move a terminal's cursor, color or reorder output."""

import re

_COLOR = re.compile("(\x1b\\[[0-9;]{0,32}m)")


def line(text: str) -> str:
    """The text on one line, so that no part of the text looks like output of fedtrain itself."""
    return _escape_unprintable(re.sub(r"\r?\n|\t", " ", text))


def lines(text: str) -> str:
    """The text, with each of its lines made safe by `line`."""
    return "\n".join(map(line, text.split("\n")))


def colored_line(text: str) -> str:
    """One line of a log with its own colours, which are reset at the end of the line."""
    parts = _COLOR.split(text)
    shown = "".join(
        p if n % 2 else _escape_unprintable(p.replace("\t", "    ")) for n, p in enumerate(parts)
    )
    return f"{shown}\x1b[0m" if len(parts) > 1 else shown


def _escape_unprintable(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(
        c if c.isprintable() else c.encode("unicode_escape", "surrogatepass").decode() for c in text
    )
