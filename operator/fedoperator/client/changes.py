"""Field-by-field differences between two documents, for `fedtrain apply` and `fedtrain diff`."""

import json
from collections.abc import Iterator
from typing import Any

from fedoperator.common import escape


def diff(old: Any, new: Any, path: str = "spec") -> Iterator[tuple[str, str, str]]:
    """Yield (field, before, after) for each value that differs, with "" for an absent value. List
    entries are matched by `name` if they all have one."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key in [*old, *(key for key in new if key not in old)]:
            yield from diff(old.get(key), new.get(key), f"{path}.{key}")
        return
    if _is_named_list(old) and _is_named_list(new) and (old or new):
        before, after = ({entry["name"]: entry for entry in part} for part in (old, new))
        for name in [*before, *(name for name in after if name not in before)]:
            yield from diff(before.get(name), after.get(name), f"{path}[{name}]")
        return
    if old != new or isinstance(old, bool) != isinstance(new, bool):
        yield path, format_value(old), format_value(new)


def format_value(value: Any) -> str:
    """A value as text on one line, at most 80 characters long."""
    if value is None:
        return ""
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    text = " ".join(text.split())
    return text if len(text) <= 80 else f"{text[:77]}..."


def format_change(field: str, before: str, after: str) -> str:
    """The line that describes a change of a field, such as `spec.rounds: 10 → 20`."""
    if not before:
        change = f"set to {after}"
    else:
        change = f"{before} → {after}" if after else f"removed (was {before})"
    return escape.line(f"{field}: {change}")


def _is_named_list(value: Any) -> bool:
    return isinstance(value, list) and all(
        isinstance(entry, dict) and "name" in entry for entry in value
    )
