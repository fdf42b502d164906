"""Field types that several parts of the spec share (names, paths, quantities), and their rules."""

import contextlib
import re
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any

import pydantic
import pydantic_core
from pydantic import Field
from pydantic.alias_generators import to_camel

from fedoperator.api.base import MAX_SAFE_INTEGER, Rule
from fedtrain import contract


def _parse_time(given: object) -> object:
    """Parse a time from YAML. One without a zone, such as 2027-06-30, is in UTC."""
    if isinstance(given, str):
        with contextlib.suppress(ValueError):  # pydantic refuses a text that is not a time
            given = datetime.fromisoformat(given)
    if isinstance(given, datetime) and given.tzinfo is None:
        return given.replace(tzinfo=UTC)
    return given


Timestamp = Annotated[
    datetime,
    pydantic.BeforeValidator(_parse_time),
    Field(
        title="time",
        json_schema_extra={"maxLength": 35, "example": "2027-06-30T00:00:00Z"},
    ),
]
ObjectName = Annotated[
    str,
    Field(
        pattern="^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$",
        min_length=1,
        max_length=253,
        title="name of a Kubernetes object",
        json_schema_extra={"example": "hospital-a-data"},
    ),
]
RelativePath = Annotated[
    str,
    Field(
        pattern="^([^./]|[.][^./])[^/]*(/([^./]|[.][^./])[^/]*)*/?$",
        min_length=1,
        max_length=1024,
        title="relative path without . and ..",
        json_schema_extra={"example": "models/base.safetensors"},
    ),
]
MetricName = Annotated[
    str,
    Field(
        pattern=contract.METRIC_NAME,
        max_length=64,
        title="name of a metric",
        json_schema_extra={"example": "accuracy"},
    ),
]

QUANTITY_PATTERN = r"^([0-9]+([.][0-9]*)?|[.][0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,3})?$"


def _check_quantity(given: Any) -> Any:
    if isinstance(given, float) and given.is_integer() and 0 <= given <= MAX_SAFE_INTEGER:
        return int(given)  # as the API server does, which a local run does not pass through
    whole = (
        isinstance(given, int) and not isinstance(given, bool) and 0 <= given <= MAX_SAFE_INTEGER
    )
    text = isinstance(given, str) and len(given) <= 32 and re.fullmatch(QUANTITY_PATTERN, given)
    if whole or text:
        return given
    is_float = isinstance(given, float)
    remedy = f"write it as a string, '{given}'" if is_float else "write it like 4, 500m or 2Gi"
    context = {"remedy": remedy}
    raise pydantic_core.PydanticCustomError("quantity", "not a quantity; {remedy}", context)


Quantity = Annotated[
    str | int,
    pydantic.BeforeValidator(_check_quantity),
    pydantic.WithJsonSchema(
        {
            "x-kubernetes-int-or-string": True,
            "anyOf": [{"type": "integer"}, {"type": "string"}],
            "pattern": QUANTITY_PATTERN,
            "maxLength": 32,
        }
    ),
]


_SUFFIXES = {"n": -3, "u": -2, "m": -1, "k": 1, "M": 2, "G": 3, "T": 4, "P": 5, "E": 6}


def parse_quantity(quantity: str | int) -> Decimal:
    """Convert a valid Kubernetes quantity, such as 100m, 1.5Gi or 2e3, to a number."""
    text = str(quantity)
    if text.endswith("i"):
        return Decimal(text[:-2]) * Decimal(1024) ** "_KMGTPE".index(text[-2])
    if text[-1:].isdigit() or text[-1:] == ".":
        return Decimal(text)
    return Decimal(text[:-1]) * Decimal(1000) ** _SUFFIXES[text[-1]]


SCRATCH_PATH = "/scratch"
"""Path of the scratch volume in a participant's containers."""

SHARED_MEMORY_PATH = "/dev/shm"  # noqa: S108 - a path in the pod

RESERVED_PATHS = (contract.MOUNT, "/tmp", SCRATCH_PATH)  # noqa: S108 - a path in the pod
MountPath = Annotated[
    str,
    Field(
        pattern="^(/([^./:]|[.][^./:])[^/:]*)+/?$",
        max_length=253,
        title="absolute path without colons, . and ..",
        json_schema_extra={"example": "/data"},
    ),
]


def mount_path_rule() -> Rule:
    """A validation rule: a user's volume must not hide a folder that fedtrain uses in the pod."""
    reserved = f"{', '.join(RESERVED_PATHS[:-1])} or {RESERVED_PATHS[-1]}"
    cel = " && ".join(
        f"self.mountPath != '{path}' && !self.mountPath.startsWith('{path}/')"
        for path in RESERVED_PATHS
    )
    return Rule(
        field="mountPath",
        cel=cel,
        check=lambda mount: (
            not any(f"{mount.mount_path}/".startswith(f"{path}/") for path in RESERVED_PATHS)
        ),
        message=f"{{0}} hides {reserved}, which fedtrain uses; use another path",
        values=("self.mountPath",),
    )


def one_of_rule(*names: str) -> Rule:
    """A validation rule: the user must set exactly one of the fields `names`."""
    cel = [f"has(self.{to_camel(name)})" for name in names]
    return Rule(
        cel=f"[{', '.join(cel)}].exists_one(given, given)",
        check=lambda model: sum(getattr(model, name) is not None for name in names) == 1,
        message=f"set exactly one of {', '.join(map(to_camel, names))}",
    )


ALL_HAVE_SCRATCH = "self.participants.all(p, has(p.scratch) || has(p.site))"
"""`TrainingSpec.all_have_scratch` as a CEL expression."""


def is_reserved_env(name: str) -> bool:
    return name in contract.RESERVED_ENV or name.startswith(contract.RESERVED_ENV_PREFIXES)


def cel_is_not_reserved(name: str) -> str:
    prefixes = (f"!{name}.startsWith('{prefix}')" for prefix in contract.RESERVED_ENV_PREFIXES)
    return " && ".join([f"!({name} in {sorted(contract.RESERVED_ENV)})", *prefixes])


SHARES_NOISE = "(has(self.privacy) && has(self.privacy.noise) && self.privacy.noise == 'Shared')"
"""`TrainingSpec.shares_noise` in CEL."""
