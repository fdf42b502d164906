"""Says which variant of a training a run is, in words that may be passed on."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from fedoperator.api.training import TrainingSpec
from fedoperator.common import field_paths, redaction
from fedoperator.common.formatting import truncate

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
    """The spec without its secrets, and without the folders above an earlier run."""
    document: dict[str, Any] = redaction.hide_secrets(spec.to_dict())
    if spec.model.earlier is not None:
        document["model"]["from"] = spec.model.earlier.rstrip("/").rpartition("/")[2]
    return document
