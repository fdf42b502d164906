"""Says which variant of a training a run is, in words that may be passed on."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from fedoperator.api.training import TrainingSpec
from fedoperator.common import field_paths
from fedoperator.common.formatting import truncate

_HIDDEN = "(hidden)"
_MAX_VALUE = 80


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
    """The spec without the values of `env`, which may be secrets, and without the folders above
    an earlier run."""
    document: dict[str, Any] = _hide_env(spec.to_dict())
    if spec.model.earlier is not None:
        document["model"]["from"] = spec.model.earlier.rstrip("/").rpartition("/")[2]
    return document


def _hide_env(node: Any, *, is_env: bool = False) -> Any:
    if isinstance(node, list):
        return [_hide_env(entry, is_env=is_env) for entry in node]
    if not isinstance(node, dict):
        return node
    if is_env and "value" in node:
        return node | {"value": _HIDDEN}
    return {key: _hide_env(value, is_env=key == "env") for key, value in node.items()}
