"""Finds the pairs of factors of low-rank adapters (LoRA) among the tensors of a model.

`fedtrain.models.adapters` says what a pair computes, and how pairs are exchanged.
"""

import json
import math
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace

import numpy as np

from fedtrain.errors import ContractError
from fedtrain.files.layout import Array, Tiles
from fedtrain.files.schema import Schema, TensorSpec

AGGREGATIONS = ("Factors", "Product", "FrozenA")

_FACTOR_A = re.compile(r"(?P<layer>.*\.)?lora_(?P<kind>embedding_)?A(?P<end>\.weight)?")


CONFIG_FILE = "adapter_config.json"


@dataclass(frozen=True, slots=True)
class Pair:
    """The LoRA factors of one layer: `a` of shape (rank, in) and `b` of shape (out, rank).

    For a convolution, `a` also has the kernel's dimensions, and the shape of `b` ends in ones.
    """

    a: TensorSpec
    b: TensorSpec

    @property
    def rank(self) -> int:
        return self.a.shape[0]


def find_pairs(schema: Schema) -> tuple[Pair, ...]:
    """The adapter pairs among a model's tensors, in the order of their factors A in the schema."""
    known = {spec.name: spec for spec in schema.tensors}
    found = []
    for a in schema.tensors:
        match = _FACTOR_A.fullmatch(a.name)
        if match is None:
            continue
        layer, kind, end = (part or "" for part in match.group("layer", "kind", "end"))
        b = known.get(f"{layer}lora_{kind}B{end}")
        if b is not None and _is_pair(a, b):
            found.append(Pair(a, b))
    return tuple(found)


def narrow_schema(schema: Schema, rank: int | None) -> Schema:
    """Reduce the LoRA factors' shapes in a schema to a participant's `rank`, unless it is None."""
    if rank is None:
        return schema
    shapes = {}
    for pair in find_pairs(schema):
        least = min(rank, pair.rank)
        shapes[pair.a.name] = (least, *pair.a.shape[1:])
        shapes[pair.b.name] = (pair.b.shape[0], least, *pair.b.shape[2:])
    return Schema.from_specs(
        replace(spec, shape=shapes.get(spec.name, spec.shape)) for spec in schema.tensors
    )


def truncate_factor(
    tiles: Tiles, whole: tuple[int, ...], part: tuple[int, ...]
) -> Iterator[tuple[int, Array]]:
    """Cut a LoRA factor, given in tiles, from the shape `whole` to the smaller shape `part`."""
    axis = next((n for n, length in enumerate(whole) if length != part[n]), None)
    if axis is None:
        yield from tiles
        return
    length, kept = math.prod(whole[axis:]), math.prod(part[axis:])
    for start, tile in tiles:
        inside = np.arange(start, start + tile.size) % length < kept
        if inside.any():
            yield start // length * kept + min(start % length, kept), tile[inside]


def unscale_config(text: str) -> str:
    """Set α = r for every layer in an adapter_config.json, as the factors already include α/r."""
    try:
        config = json.loads(text)
        scaled = {"lora_alpha": config["r"], "use_rslora": False}
        scaled["alpha_pattern"] = config.get("rank_pattern") or {}
        return json.dumps({**config, **scaled}, indent=2, sort_keys=True) + "\n"
    except (ValueError, TypeError, KeyError) as error:
        message = f"files[{CONFIG_FILE!r}] is not a configuration of a LoRA adapter: {error}"
        raise ContractError("BadFiles", message) from error


def _is_pair(a: TensorSpec, b: TensorSpec) -> bool:
    return (
        "integer" not in (a.kind, b.kind)
        and min(len(a.shape), len(b.shape)) >= 2
        and a.shape[0] == b.shape[1]
        and math.prod(b.shape[2:]) == 1
    )
