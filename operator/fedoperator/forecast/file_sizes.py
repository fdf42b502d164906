"""Computes the sizes of a training's files from the names, types and shapes of its tensors.

The operator cannot import `fedtrain.files`, which writes them, so tests compare with real files.
"""

import fnmatch
import json
import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Literal

from fedoperator.api.participant import Participant
from fedoperator.api.training import TrainingSpec
from fedtrain.contract import CODECS, TOPK_INDEX_DTYPE, CodecSettings

FLOATING = frozenset({"F64", "F32", "F16", "BF16"})
_ITEM_SIZE = {"F64": 8, "I64": 8, "F32": 4, "I32": 4, "F16": 2, "BF16": 2, "I16": 2}
_ITEM_SIZE |= {"I8": 1, "U8": 1, "BOOL": 1}
_BUFFERS = ("running_mean", "running_var")


RECEIPT_BYTES = 640
"""Size in bytes of receipt.json, a participant's receipt for its update, with a few metrics."""
MANIFEST_BYTES, MANIFEST_ENTRY_BYTES = 560, 290
"""Size in bytes of a global model's manifest.json without updates, and the additional size for each
accepted update."""


@dataclass(frozen=True, slots=True)
class Tensor:
    name: str
    dtype: str
    shape: tuple[int, ...]
    kind: Literal["parameter", "buffer", "integer", "frozen"] = "parameter"

    @property
    def count(self) -> int:
        return math.prod(self.shape)

    @property
    def nbytes(self) -> int:
        return self.count * _ITEM_SIZE[self.dtype]


@dataclass(frozen=True, slots=True)
class ModelSize:
    tensors: tuple[Tensor, ...]

    @property
    def has_lora(self) -> bool:
        return any("lora_" in tensor.name for tensor in self.tensors)


def from_count(parameters: int) -> ModelSize:
    return ModelSize((Tensor("parameters", "F32", (parameters,)),))


def from_header(header: dict[str, Any], spec: TrainingSpec) -> ModelSize:
    """The global model that fedtrain makes from a checkpoint with this safetensors header.
    Floating-point tensors become fp32. Raises ValueError for an invalid header."""
    tensors = []
    for name, entry in header.items():
        if name == "__metadata__":
            continue
        try:
            dtype, shape = str(entry["dtype"]), tuple(int(n) for n in entry["shape"])
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError(f"{name}: not a tensor") from error
        if dtype not in _ITEM_SIZE:
            raise ValueError(f"{name}: the exchange does not support the type {dtype}")
        if is_exchanged(name, spec):
            tensors.append(_to_global_tensor(name, dtype, shape, spec))
    return ModelSize(tuple(sorted(tensors, key=lambda tensor: tensor.name)))


def from_schema(document: dict[str, Any]) -> ModelSize:
    """The global model that a schema.json describes. Raises ValueError if it is invalid."""
    try:
        return ModelSize(
            tuple(
                Tensor(t["name"], t["dtype"], tuple(t["shape"]), t["kind"])
                for t in document["tensors"]
            )
        )
    except (KeyError, TypeError) as error:
        raise ValueError("not a schema") from error


def is_exchanged(name: str, spec: TrainingSpec) -> bool:
    """Whether spec.exchange.include and exclude let the tensor leave its participant."""
    include, exclude = spec.exchange.include or ["*"], spec.exchange.exclude or []
    return any(fnmatch.fnmatchcase(name, p) for p in include) and not any(
        fnmatch.fnmatchcase(name, p) for p in exclude
    )


def _to_global_tensor(name: str, dtype: str, shape: tuple[int, ...], spec: TrainingSpec) -> Tensor:
    if dtype not in FLOATING:
        return Tensor(name, dtype, shape, "integer")
    kind: Literal["parameter", "buffer", "frozen"] = "parameter"
    if name.rpartition(".")[2] in _BUFFERS:
        kind = "buffer"
    elif spec.adapters is not None and spec.adapters.aggregation == "FrozenA" and "lora_A" in name:
        kind = "frozen"
    return Tensor(name, "F32", shape, kind)


def file_bytes(tensors: Iterable[Tensor]) -> int:
    """Size of a safetensors file: 8 bytes of length, the header padded to 8 bytes, and the data."""
    at = 0
    entries: dict[str, Any] = {"__metadata__": {"format": "pt"}}
    for tensor in sorted(tensors, key=lambda tensor: (-_ITEM_SIZE[tensor.dtype], tensor.name)):
        place = [at, at + tensor.nbytes]
        entries[tensor.name] = {
            "dtype": tensor.dtype,
            "shape": list(tensor.shape),
            "data_offsets": place,
        }
        at += tensor.nbytes
    text = len(json.dumps(entries, separators=(",", ":")).encode())
    return 8 + -(-text // 8) * 8 + at


def global_bytes(model: ModelSize, spec: TrainingSpec, number: int, accepted: int) -> int:
    """Size of global/<number>/<n>: the model, the strategy's state, the schema and the manifest."""
    size = file_bytes(model.tensors) + state_bytes(model, spec, number) + schema_bytes(model)
    return size + MANIFEST_BYTES + (MANIFEST_ENTRY_BYTES * accepted if number else 0)


def state_bytes(model: ModelSize, spec: TrainingSpec, number: int) -> int:
    """Size of server.safetensors, which the initial model lacks: the strategy's state, and the
    remainder of patches."""
    slots = (*spec.strategy.info.slots, *(["remainder"] if spec.download_codec else []))
    if not slots or not number:
        return 0
    parameters = [t for t in model.tensors if t.kind == "parameter"]
    return file_bytes(
        Tensor(f"{slot}/{t.name}", "F32", t.shape) for slot in slots for t in parameters
    )


def schema_bytes(model: ModelSize) -> int:
    tensors = [
        {"name": t.name, "dtype": t.dtype, "shape": list(t.shape), "kind": t.kind, "aliases": []}
        for t in model.tensors
    ]
    return len(json.dumps({"version": 1, "tensors": tensors}, indent=1)) + 1


def update_bytes(model: ModelSize, spec: TrainingSpec, participant: Participant) -> int:
    """Size of a participant's update file, without its receipt."""
    sent = [t for t in model.tensors if t.kind != "frozen"]
    own = participant.adapter_rank
    if own is not None and spec.adapters is not None and spec.adapters.rank is not None:
        sent = [_truncate_rank(t, own) for t in sent]
    return file_bytes(part for t in sent for part in _encoded_tensors(t, spec.upload_codec))


def patch_bytes(model: ModelSize, spec: TrainingSpec) -> int:
    """Size of a patch file, or 0 without spec.compression.download."""
    if spec.download_codec is None:
        return 0
    sent = [t for t in model.tensors if t.kind != "frozen"]
    return file_bytes(part for t in sent for part in _encoded_tensors(t, spec.download_codec))


def _truncate_rank(tensor: Tensor, rank: int) -> Tensor:
    """The tensor as a participant with the LoRA rank `rank` sends it in its update."""
    shape = tensor.shape
    if "lora_A" in tensor.name and len(shape) == 2:
        shape = (min(rank, shape[0]), shape[1])
    elif "lora_B" in tensor.name and len(shape) == 2:
        shape = (shape[0], min(rank, shape[1]))
    return Tensor(tensor.name, tensor.dtype, shape, tensor.kind)


def _encoded_tensors(tensor: Tensor, given: CodecSettings | None) -> list[Tensor]:
    """What an update or patch holds for a tensor of the model: the tensor or its encoded parts."""
    name, count = tensor.name, tensor.count
    if given is None or tensor.kind != "parameter":
        return [tensor]
    info = CODECS[given["name"]]
    block = given.get("block", info.block)
    if not info.is_dense:
        whole, rest = divmod(count, block)
        each = [min(length, math.ceil(given["fraction"] * length)) for length in (block, rest)]
        kept = (whole * each[0] + each[1],)
        return [Tensor(name, info.dtype, kept), Tensor(f"{name}:indices", TOPK_INDEX_DTYPE, kept)]
    shape = tensor.shape if info.per_element == 1 else (-(-count // info.per_element),)
    parts = [Tensor(name, info.dtype, shape)]
    if info.scale_dtype:
        parts.append(Tensor(f"{name}:scales", info.scale_dtype, (-(-count // block),)))
    return parts
