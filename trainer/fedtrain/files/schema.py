"""The schema of a model: each tensor's name, dtype, shape, kind and tied names (aliases).

Every global model has a `schema.json`. A tensor's kind says how it is aggregated: parameters by the
strategy, floating-point buffers by the weighted mean, integers and bools by the maximum. Frozen
tensors never change and are not part of updates. For an adapter, the file also holds a
`fedtrain.files.base_fingerprint`, which is not part of `Schema`.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from fnmatch import fnmatchcase
from typing import Any, Literal, Self, get_args

from fedtrain.files.layout import FLOATING, TensorInfo, TensorType, numpy_dtype, plan

VERSION = 1
Kind = Literal["parameter", "buffer", "integer", "frozen"]


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorSpec:
    """One tensor of a model. Raises ValueError if the kind does not fit the dtype."""

    name: str
    dtype: str
    shape: tuple[int, ...]
    kind: Kind = "parameter"
    aliases: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        numpy_dtype(self.dtype)
        if self.kind not in get_args(Kind) or (self.kind != "integer") != (self.dtype in FLOATING):
            raise ValueError(f"{self.name}: a {self.dtype} tensor cannot be of kind {self.kind}")


@dataclass(frozen=True, slots=True)
class Schema:
    """The tensors of a global model, sorted by name."""

    tensors: tuple[TensorSpec, ...]

    @classmethod
    def from_specs(cls, tensors: Iterable[TensorSpec]) -> Self:
        return cls(tuple(sorted(tensors, key=lambda tensor: tensor.name)))

    def layout(self) -> tuple[TensorInfo, ...]:
        """The position of each tensor in a safetensors file that fedtrain writes."""
        return plan(describe_tensors(self.tensors))

    def find_difference(self, tensors: Iterable[TensorInfo]) -> str | None:
        """Describe the first difference between `tensors` and this schema, if there is one."""
        found = {info.name: info for info in tensors}
        for spec in self.tensors:
            info = found.pop(spec.name, None)
            shown = ascii(spec.name[:80])
            if info is None:
                return f"tensor {shown} is missing"
            if (info.dtype, info.shape) != (spec.dtype, spec.shape):
                return (
                    f"tensor {shown} is {info.dtype} {list(info.shape)}, "
                    f"not {spec.dtype} {list(spec.shape)}"
                )[:300]
        if found:
            return f"tensor {min(found)[:80]!a} is not part of the model"
        return None

    def to_json(self) -> str:
        tensors = [asdict(tensor) for tensor in self.tensors]
        return json.dumps({"version": VERSION, "tensors": tensors}, indent=1) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Parse schema.json. Raises ValueError if `text` is not a schema."""
        try:
            document = json.loads(text)
            if document["version"] != VERSION:
                raise ValueError(f"version {document['version']!r} is not {VERSION}")
            return cls.from_specs(_parse_spec(entry) for entry in document["tensors"])
        except (ValueError, TypeError, KeyError, RecursionError) as error:
            raise ValueError(f"not a schema: {error}") from error


def describe_tensors(specs: Iterable[TensorSpec]) -> list[TensorType]:
    return [(spec.name, spec.dtype, spec.shape) for spec in specs]


def _parse_spec(entry: dict[str, Any]) -> TensorSpec:
    return TensorSpec(
        name=str(entry["name"]),
        dtype=entry["dtype"],
        shape=tuple(int(length) for length in entry["shape"]),
        kind=entry["kind"],
        aliases=tuple(entry["aliases"]),
    )


def is_exchanged(name: str, include: Sequence[str], exclude: Sequence[str]) -> bool:
    """Whether a tensor is exchanged: `include` is empty or matches it, and `exclude` does not."""
    included = not include or any(fnmatchcase(name, pattern) for pattern in include)
    return included and not any(fnmatchcase(name, pattern) for pattern in exclude)
