"""Defines `Mistake`, an invalid spec with the expected error messages, and functions that build
specs.
"""

import dataclasses
from typing import Any


@dataclasses.dataclass(frozen=True)
class Mistake:
    """spec: the invalid fields of an otherwise valid training. ours: the error messages that
    fedtrain's own check, `validate.check_training`, must return.

    theirs: text that the API server's error message must contain. `theirs` is None if the API
    server accepts the mistake, because a rule against the mistake would exceed CEL's cost limit. By
    default, `theirs` is the error message in `ours`, because the CRD has the same rule as fedtrain.
    """

    says: str
    spec: dict[str, Any]
    ours: tuple[str, ...]
    theirs: str | None = "ours"

    @property
    def reply(self) -> tuple[str, ...]:
        if self.theirs != "ours":
            return (self.theirs,) if self.theirs else ()
        return tuple(text for line in self.ours for text in line.split(": ", 1))


def a_trainer(**fields: Any) -> dict[str, Any]:
    return {"trainer": {"image": "i", "command": ["c"], **fields}}


def a_volume(**fields: Any) -> dict[str, Any]:
    return {"name": "cache", "mountPath": "/cache", "emptyDir": {}, **fields}


def a_claim(name: str, **fields: Any) -> dict[str, Any]:
    source = {"persistentVolumeClaim": {"claimName": name}}
    return {"name": "other", "mountPath": "/other", "readOnly": False, **source, **fields}


MOUNTED = (
    "{} is the exchange volume's claim, which holds the updates of all participants; use "
    "another claim"
).format


def participants(*given: dict[str, Any]) -> dict[str, Any]:
    """The participants north and south, each with the given fields."""
    names = ("north", "south")
    return {
        "participants": [
            {"name": name, **fields} for name, fields in zip(names, given, strict=True)
        ]
    }
