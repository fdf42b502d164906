"""Writes the Markdown of generated pages."""

import ast
import html
import inspect
import itertools
import re
from collections.abc import Iterable, Sequence

from generate import HEADER

FRONT_MATTER = f"""\
---
search: {{boost: 2}}
---
<!-- {HEADER} -->
"""


def flowing(text: str | None) -> str:
    """Join the lines of each paragraph of a docstring."""
    paragraphs = inspect.cleandoc(text or "").split("\n\n")
    return "\n\n".join(" ".join(paragraph.split()) for paragraph in paragraphs)


def read_docstrings(source: str) -> dict[str, str]:
    """The docstring below each assignment in the source of a module, or of an enum, by name."""
    body = ast.parse(source).body
    if isinstance(body[0], ast.ClassDef):
        body = body[0].body
    return {
        ast.unparse(member.targets[0]): ast.literal_eval(following.value)
        for member, following in itertools.pairwise(body)
        if isinstance(member, ast.Assign) and isinstance(following, ast.Expr)
    }


def plain(text: str) -> str:
    """Escape a docstring for Markdown, except `code` and *emphasis*."""
    parts = re.split(r"(`[^`]+`|\*\w+\*)", text)
    for index in range(0, len(parts), 2):
        parts[index] = re.sub(r"([*_|\[\]])", r"\\\1", html.escape(parts[index], quote=False))
    return "".join(parts)


def cell(text: str) -> str:
    """Escape a docstring for one cell of a Markdown table."""
    return plain(flowing(text).replace("\n\n", " "))


def code(text: object) -> str:
    """Format a text as code. `code` escapes a bar, because a bar would end a cell of a table."""
    return f"`{text}`".replace("|", "\\|")


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [head, ["---"] * len(head), *rows]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)
