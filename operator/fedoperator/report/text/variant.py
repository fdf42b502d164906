"""Says which variant of a training a run is, in words that may be passed on."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from fedoperator.api.training import TrainingSpec
from fedoperator.common import field_paths
from fedoperator.common.formatting import truncate

_HIDDEN = "(hidden)"
_MAX_VALUE = 80
_SENSITIVE = "(?i:token|secret|password|api.?key)"
"""How the name of an argument or a parameter ends if its value is a secret."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Variant:
    """The name of a run's --out folder, and the paths that its --set has `overridden`. A training
    on a cluster has neither."""

    folder: str = ""
    overridden: Sequence[str] = ()

    def name(self, training: str) -> str:
        """`tickets`, or `tickets in faster`."""
        return training if self.folder in ("", training) else f"{training} in {self.folder}"

    def list_overrides(self, spec: TrainingSpec) -> list[str]:
        """Such as `recipe.learningRate=0.001`, with the values that `redact` leaves."""
        document, settings = redact(spec), []
        for path in self.overridden:
            value = field_paths.look_up(document, path)
            text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
            settings.append(f"{path}={truncate(text, _MAX_VALUE)}")
        return settings


def redact(spec: TrainingSpec) -> dict[str, Any]:
    """The spec without the values of `env` and of annotations, without other values that are named
    like secrets, and without the folders above an earlier run."""
    document: dict[str, Any] = _hide_secrets(spec.to_dict())
    if spec.model.earlier is not None:
        document["model"]["from"] = spec.model.earlier.rstrip("/").rpartition("/")[2]
    return document


def _hide_secrets(node: Any, field: str = "") -> Any:
    """`field` is the name under which the spec has `node`."""
    if field == "parameters":
        return _hide_parameters(node)
    if isinstance(node, list) and field in ("command", "args"):
        return [_hide_word(word, before) for before, word in pairwise(["", *node])]
    if isinstance(node, list):
        return [_hide_secrets(entry, field) for entry in node]
    if not isinstance(node, dict):
        return node
    hidden = set()
    if field == "env":
        hidden = {"value"}
    elif field.lower().endswith("annotations"):
        hidden = set(node)
    return {key: _HIDDEN if key in hidden else _hide_secrets(node[key], key) for key in node}


def _hide_parameters(node: Any, name: str = "") -> Any:
    """Parameters have any shape, and their names are the user's."""
    if re.search(f"{_SENSITIVE}$", name):
        return _HIDDEN
    if isinstance(node, list):
        return [_hide_parameters(entry) for entry in node]
    if isinstance(node, dict):
        return {key: _hide_parameters(value, key) for key, value in node.items()}
    return node


def _hide_word(word: str, before: str) -> str:
    if before.startswith("-") and re.search(f"{_SENSITIVE}$", before):
        return _HIDDEN
    return re.sub(rf"({_SENSITIVE}[= ])\S+", rf"\1{_HIDDEN}", word)
