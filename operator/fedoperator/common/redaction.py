"""Hides the secrets of a spec that gets passed on, in a report or to a tracker."""

import re
from itertools import pairwise
from typing import Any

_HIDDEN = "(hidden)"
_SENSITIVE = "(?i:token|secret|password|api.?key)"
"""How the name of an argument or a parameter ends if its value is a secret."""


def hide_secrets(node: Any, field: str = "") -> Any:
    """A spec, or its part named `field`, without the values of `env` and of annotations, and
    without other values that are named like secrets."""
    if field == "parameters":
        return hide_parameters(node)
    if isinstance(node, list) and field in ("command", "args"):
        return [_hide_word(word, before) for before, word in pairwise(["", *node])]
    if isinstance(node, list):
        return [hide_secrets(entry, field) for entry in node]
    if not isinstance(node, dict):
        return node
    hidden = set()
    if field == "env":
        hidden = {"value"}
    elif field.lower().endswith("annotations"):
        hidden = set(node)
    return {key: _HIDDEN if key in hidden else hide_secrets(node[key], key) for key in node}


def hide_parameters(node: Any, name: str = "") -> Any:
    """Parameters have any shape, and their names are the user's."""
    if re.search(f"{_SENSITIVE}$", name):
        return _HIDDEN
    if isinstance(node, list):
        return [hide_parameters(entry) for entry in node]
    if isinstance(node, dict):
        return {key: hide_parameters(value, key) for key, value in node.items()}
    return node


def _hide_word(word: str, before: str) -> str:
    if before.startswith("-") and re.search(f"{_SENSITIVE}$", before):
        return _HIDDEN
    return re.sub(rf"({_SENSITIVE}[= ])\S+", rf"\1{_HIDDEN}", word)
