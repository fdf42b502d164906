"""Reads the names of the labels in a list or in a table's cell."""

import re
from collections.abc import Callable
from typing import Any

from fedtrain.recipes.data.lists import parse_list
from fedtrain.recipes.data.values import read_text

_OLD_SEPARATORS = "\n;|,#"  # doccano joins labels with the last one
_SEPARATORS = _OLD_SEPARATORS + "\uff1b\uff5c\uff0c\u3001"  # as in Chinese and Japanese
# A # separates only between two labels, because it is part of names such as C# and #urgent.
_HASH = rf"(?<=[^\s{_SEPARATORS.replace('#', '')}])#(?=[^\s{_SEPARATORS}])|(?<=\s)#(?=\s)"
_FLAG = re.compile(r"\s*(?:[01](?:\.0*)?|true|false)\s*", re.IGNORECASE)


def read_label_names(
    value: object,
    what: str,
    is_label: Callable[[str], bool] = lambda _: False,
    *,
    multi_label: bool,
    old: bool = False,
) -> list[str]:
    """Return the names as the file spells them. Raises UnusableRecord.

    Args:
        what: Names the column in errors.
        is_label: Knows the labels, if they are known, because one may contain a separator.
        old: Whether to read as version 0.3.0 did.
    """

    def split(cell: str) -> list[Any]:
        if is_label(cell):
            return [cell]
        if (listed := parse_list(cell)) is not None:
            return listed
        splits: list[list[str]] = []
        for marks in [_OLD_SEPARATORS] if old else [_OLD_SEPARATORS, _SEPARATORS]:
            patterns = [_HASH if mark == "#" and not old else re.escape(mark) for mark in marks]
            splits += [re.split(pattern, cell) for pattern in (*patterns, "|".join(patterns))]
        for words in splits:
            known = [is_label(word) for word in words if word.strip()]
            if len(known) >= (1 if multi_label or old else 2) and all(known):
                return words
        return splits[-1] if multi_label else [cell]

    if not isinstance(value, list):
        # An empty cell says that no label applies, but JSON's null says nothing.
        value = split(read_text(value, what, required=value is None))
    return list(filter(str.strip, (read_text(item, what, required=False) for item in value)))


def is_multi_hot(names: list[str], labels: int) -> bool:
    """Whether `names` may be a 0 or a 1 for each of so many `labels`, instead of their numbers."""
    if len(names) < 2 or not all(map(_FLAG.fullmatch, names)):
        return False
    return len(names) == labels or len(set(names)) < len(names)
