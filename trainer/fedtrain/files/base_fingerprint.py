"""The fingerprint of the frozen base model below an adapter, which survives rounding.

A hash would differ between a participant that loads the base in bf16 and one that loads it in 4
bits. So each tensor is described by a count sketch (Charikar and others 2002, "Finding frequent
items in data streams"): up to 1,024 weights at fixed positions are added, with random signs, into
32 sums. The distance between two sketches estimates the distance between the sampled weights.

The fingerprint is stored under a key of its own in schema.json, because every release copies that
file from round to round and ignores unknown keys in it, whereas it rejects them in a manifest.
"""

import base64
import hashlib
import json
import math
from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from fedtrain.files.layout import Array

KEY = "base_fingerprint_v1"
"""The key in schema.json. Other positions, signs or sums need another key."""

ROUNDING = 2**-7
"""The relative distance that rounding may cause: twice the largest error of bf16."""

QUANTIZATION = 0.5
"""The same if a tensor is quantized: 4 bits cause 0.1 to 0.2, and unrelated weights about 1.4."""

_SAMPLES, _IN_LAST_ROW, _SUMS = 1024, 128, 32
_UNDERFLOW = 2**-24  # fp16's smallest number
_RANDOM = np.frombuffer(hashlib.shake_128(KEY.encode()).digest(8 * _SAMPLES), "<u8")
_SIGNS = np.where(_RANDOM >> np.uint64(63), -1.0, 1.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Sketch:
    """The fingerprint of one tensor. norm: the L2 norm of the sampled weights."""

    shape: tuple[int, ...]
    quantized: bool
    norm: float
    sums: tuple[float, ...]

    def matches(self, other: Sketch) -> bool:
        """Whether both tensors can be the same weights, loaded in different precisions."""
        tolerance = QUANTIZATION if self.quantized or other.quantized else ROUNDING
        allowed = tolerance * max(self.norm, other.norm) + _UNDERFLOW * math.sqrt(_SAMPLES)
        return self.shape == other.shape and math.dist(self.sums, other.sums) <= allowed


Fingerprint = Mapping[str, Sketch]


def choose_positions(shape: tuple[int, ...]) -> Array:
    """The indices into the flattened tensor at which every participant samples it."""
    count = math.prod(shape)
    if count <= _SAMPLES:
        return np.arange(count)
    positions: Array = (_RANDOM % np.uint64(count)).astype(np.int64)
    # Added tokens are a few rows at the end of an embedding, which a uniform sample would miss.
    row = count // shape[0]
    positions[: min(row, _IN_LAST_ROW)] = count - 1 - np.arange(min(row, _IN_LAST_ROW))
    return positions


def make_sketch(shape: tuple[int, ...], sample: Array, *, quantized: bool = False) -> Sketch:
    """Sketch a tensor from its values at `choose_positions(shape)`; infinite ones count as 0."""
    padded = np.zeros(_SAMPLES)
    padded[: sample.size] = np.where(np.abs(sample) < 1e30, sample, 0)
    sums = (padded * _SIGNS).reshape(-1, _SUMS).sum(axis=0).astype(np.float32)
    norm = float(np.float32(np.linalg.norm(padded)))
    return Sketch(shape=shape, quantized=quantized, norm=norm, sums=tuple(sums.tolist()))


def add_to_schema(schema_text: str, fingerprint: Fingerprint) -> str:
    """Return the text of a schema.json with the fingerprint in it."""
    entries = {name: _encode(sketch) for name, sketch in sorted(fingerprint.items())}
    return json.dumps({**json.loads(schema_text), KEY: entries}, indent=1) + "\n"


def read_from_schema(schema_text: str) -> Fingerprint | None:
    """The fingerprint in a schema.json, or None. Raises ValueError if it is damaged."""
    try:
        entries = json.loads(schema_text).get(KEY)
        return None if entries is None else {n: _decode(text) for n, text in entries.items()}
    except (ValueError, TypeError, AttributeError, RecursionError) as error:
        raise ValueError(f"not a fingerprint of a base model: {error}") from error


def _encode(sketch: Sketch) -> str:
    """One line, such as "576x1536 float <base64 of the norm and the sums in fp32>"."""
    numbers = base64.b64encode(np.array([sketch.norm, *sketch.sums], "<f4").tobytes()).decode()
    kind = "quantized" if sketch.quantized else "float"
    return f"{'x'.join(map(str, sketch.shape))} {kind} {numbers}"


def _decode(text: str) -> Sketch:
    shape, kind, numbers = text.split(" ")
    norm, *sums = np.frombuffer(base64.b64decode(numbers, validate=True), "<f4").tolist()
    if len(sums) != _SUMS:
        raise ValueError(f"a tensor has {len(sums)} sums, not {_SUMS}")
    lengths = tuple(int(length) for length in shape.split("x") if length)
    return Sketch(shape=lengths, quantized=kind == "quantized", norm=norm, sums=tuple(sums))
