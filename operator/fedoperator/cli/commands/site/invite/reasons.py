"""Remembers why `fedtrain site invite` has changed each field of a training."""

import contextlib
import copy
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Reasons:
    """`by_field` has the reason for the last change of each field, by its path in `training`."""

    training: dict[str, Any]
    by_field: dict[str, str] = field(default_factory=dict)

    @contextlib.contextmanager
    def because(self, reason: str) -> Iterator[None]:
        """Give this reason to all that the block changes."""
        before = copy.deepcopy(self.training)
        yield
        for path, _, _ in list_changes(before, self.training):
            self.by_field[path] = reason


def list_changes(old: Any, new: Any, path: str = "") -> Iterator[tuple[str, Any, Any]]:
    """The path and both values of each field that differs, with None for an absent one. Only
    mappings are taken apart, even if they are new or gone."""
    is_mapping = isinstance(old, dict | None) and isinstance(new, dict | None)
    if is_mapping and (keys := (old or {}) | (new or {})):
        for key in keys:
            inner = f"{path}.{key}" if path else key
            yield from list_changes((old or {}).get(key), (new or {}).get(key), inner)
    elif old != new:
        yield path, old, new
