"""Applies `fedtrain run --set PATH=VALUE` to a manifest that is yet to be validated."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from fedoperator.common import field_paths, yaml_text
from fedoperator.common.errors import UnreadableError, UsageError

_PATH = re.compile(r"[\w-]+(\.[\w-]+|\[[^\[\]]+\])*")


def parse(settings: Sequence[str]) -> dict[str, object]:
    """The values by their path below spec, in the order in which they apply. Raises UsageError."""
    values: dict[str, object] = {}
    for setting in settings:
        path, _, text = setting.removeprefix("spec.").partition("=")
        if not _PATH.fullmatch(path) or not text.strip():
            raise UsageError(f"--set: {setting!r} is not PATH=VALUE, such as recipe.epochs=2")
        if path == "suspend":  # The run keeps reading this field from the file.
            raise UsageError("--set suspend: use `fedtrain suspend` or `fedtrain resume` instead")
        values.pop(path, None)
        values[path] = _parse_value(path, text)
    return values


def _parse_value(path: str, text: str) -> object:
    if " " in text.strip() and not text.lstrip().startswith(("[", "{", '"', "'")):
        return text  # YAML would cut a sentence at #, and split it at a colon.
    try:
        return yaml_text.read(f"value: {text}")[0]["value"]
    except UnreadableError as error:
        raise UsageError(f"--set {path}: the value {error}") from error


def apply(document: dict[str, Any], values: Mapping[str, object]) -> dict[str, Any]:
    """A copy with these values, of which None removes its field. Raises UsageError."""
    for path, value in values.items():
        document = _replace(document, ["spec", *field_paths.split(path)], value, path)
    return document


def _replace(node: Any, steps: Sequence[str], value: object, path: str) -> Any:
    """Copies what it changes, because a YAML alias shares its value with other fields."""
    if not steps or (node is None and value is None):
        return value
    step, *rest = steps
    if isinstance(node, dict | None):
        members = dict(node or {})
        members[step] = _replace(members.get(step), rest, value, path)
        if members[step] is None:
            del members[step]
        return members
    for at, entry in enumerate(node if isinstance(node, list) else ()):
        if isinstance(entry, dict) and entry.get("name") == step:
            changed = _replace(entry, rest, value, path)
            return [*node[:at], *([] if changed is None else [changed]), *node[at + 1 :]]
    remedy = "name a list's entry as in participants[north], or set the whole value"
    raise UsageError(f"--set {path}: the manifest has no {step} there; {remedy}")
