"""Decodes encoded updates in loops over single values, for the module `naive`."""

import math
from collections.abc import Mapping
from typing import Any

import numpy as np

from tests.support.aggregation.hostile.naive import Tensors, Unsound, values

Layout = dict[str, tuple[str, tuple[int, ...]]]
Document = Mapping[str, Any]
BITS = {"Int4": 4, "Int2": 2}


def kept(codec: Document, length: int) -> int:
    """The number of values that the codec TopK keeps from a block of `length` values."""
    return min(length, math.ceil(codec["fraction"] * length))


def blocks(codec: Document, count: int) -> list[tuple[int, int]]:
    size = codec["block"]
    return [(at, min(at + size, count)) for at in range(0, count, size)]


def carriers(name: str, shape: tuple[int, ...], codec: Document | None) -> Layout:
    """The name, dtype and shape of each tensor in which an update holds one encoded parameter."""
    count = math.prod(shape)
    if codec is None:
        return {name: ("F32", shape)}
    if codec["name"] == "BFloat16":
        return {name: ("BF16", shape)}
    if codec["name"] == "Int8":
        scales = len(blocks(codec, count))
        return {name: ("I8", shape), f"{name}:scales": ("F32", (scales,))}
    if codec["name"] in BITS:
        size = math.ceil(count * BITS[codec["name"]] / 8)
        dtype = "BF16" if codec["name"] == "Int4" else "I16"
        return {name: ("U8", (size,)), f"{name}:scales": (dtype, (math.ceil(count / 128),))}
    total = sum(kept(codec, stop - start) for start, stop in blocks(codec, count))
    return {name: ("F32", (total,)), f"{name}:indices": ("I16", (total,))}


def decoded(
    found: Tensors, name: str, shape: tuple[int, ...], codec: Document | None
) -> np.ndarray:
    """Decode a parameter into a flat array. Raises Unsound for an encoding that no encoder
    produces.
    """
    count = math.prod(shape)
    if codec is not None and codec["name"] in BITS:
        return _from_packed(found[name][2], found[f"{name}:scales"][2], BITS[codec["name"]], count)
    first = values(found[name][0], found[name][2])
    if codec is None or codec["name"] == "BFloat16":
        return first
    if codec["name"] == "Int8":
        return _from_int8(first, values("F32", found[f"{name}:scales"][2]), codec, count)
    places = np.frombuffer(found[f"{name}:indices"][2], "<u2")
    return _from_topk(first, places, codec, count)


def _from_int8(whole: np.ndarray, scales: np.ndarray, codec: Document, count: int) -> np.ndarray:
    out = np.zeros(count, np.float32)
    for scale, (start, stop) in zip(scales, blocks(codec, count), strict=True):
        if not math.isfinite(scale) or math.copysign(1, scale) < 0:
            raise Unsound("an invalid scale")
        for k in range(start, stop):
            if whole[k] == -128:
                raise Unsound("-128")
            with np.errstate(over="ignore"):
                out[k] = np.float32(whole[k]) * scale
    return out


def _from_packed(data: bytes, scales: bytes, bits: int, count: int) -> np.ndarray:
    codes = int.from_bytes(data, "little")
    if codes >> bits * count:
        raise Unsound("bits after the last value")
    out = np.zeros(count, np.float32)
    for k in range(count):
        word = int.from_bytes(scales[k // 128 * 2 :][:2], "little")
        out[k] = (_int4_value if bits == 4 else _int2_value)(codes >> bits * k & 2**bits - 1, word)
    return out


def _int4_value(code: int, word: int) -> float:
    scale = math.ldexp(1 + word % 128 / 128, word // 128 - 127) if word else 0.0
    if word and not 2.0**-104 <= scale < 2.0**128 / 7:  # the sign bit makes it too large
        raise Unsound("an invalid scale")
    if code == 8:
        raise Unsound("-8")
    return (code if code < 8 else code - 16) * scale


def _int2_value(code: int, word: int) -> float:
    large = math.ldexp(1 + word // 16 % 16 / 16, word // 256 - 127) if word else 0.0
    if word and not 2.0**-104 <= large < 2.0**128:
        raise Unsound("an invalid scale")
    small = large * (word % 16) / 16
    return (small, large, -small, -large)[code]


def _from_topk(chosen: np.ndarray, places: np.ndarray, codec: Document, count: int) -> np.ndarray:
    out = np.zeros(count, np.float32)
    at = 0
    for start, stop in blocks(codec, count):
        last = -1
        for _ in range(kept(codec, stop - start)):
            if not last < places[at] < stop - start:
                raise Unsound("an index that is twice, unsorted or beyond its block")
            last = int(places[at])
            out[start + last] = chosen[at]
            at += 1
    return out
