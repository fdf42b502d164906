"""Paths to the fields of a document, such as `participants[north].recipe.epochs`."""

import re
from typing import Any

_STEP = re.compile(r"\[([^\[\]]+)\]|([\w-]+)")


def split(path: str) -> list[str]:
    """The keys of mappings, and the names of lists' entries, that lead to the field."""
    return [entry or field for entry, field in _STEP.findall(path)]


def look_up(document: Any, path: str) -> Any:
    """The field's value, or None if the document lacks it."""
    for step in split(path):
        if isinstance(document, list):
            document = {one.get("name"): one for one in document if isinstance(one, dict)}
        document = document.get(step) if isinstance(document, dict) else None
    return document
