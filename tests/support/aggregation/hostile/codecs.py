"""Lists encoded updates that no encoder produces, for each codec."""

import json
import os
import struct
from collections.abc import Mapping
from typing import Any

from tests.support.aggregation.hostile.forgery import Case, Forgery, Spoil, cases
from tests.support.aggregation.hostile.headers import entry
from tests.support.aggregation.hostile.layouts import also
from tests.support.aggregation.hostile.receipts import says
from tests.support.aggregation.hostile.values import holds

BFLOAT16: Mapping[str, Any] = {"name": "BFloat16"}
INT8: Mapping[str, Any] = {"name": "Int8", "block": 64}
INT4: Mapping[str, Any] = {"name": "Int4"}
INT2: Mapping[str, Any] = {"name": "Int2"}
TOPK: Mapping[str, Any] = {"name": "TopK", "fraction": 0.1, "block": 1024}


def bits(tensor: str, value: int, element: int = 0) -> Spoil:
    """Replace 16 bits of an element of an encoded tensor: a bf16 value, or an index."""
    return lambda forgery: forgery.spoil(tensor, element, struct.pack("<H", value))


def indices(change: Any) -> Spoil:
    """Apply `change` to the list of indices in the encoded tensor fc.weight."""

    def spoil(forgery: Forgery) -> None:
        begin, end = forgery.header["fc.weight:indices"]["data_offsets"]
        count = (end - begin) // 2
        places = list(struct.unpack(f"<{count}H", forgery.data[begin:end]))
        change(places)
        forgery.spoil("fc.weight:indices", 0, struct.pack(f"<{count}H", *places))

    return spoil


def first_two_exchanged(places: list[int]) -> None:
    places[0], places[1] = places[1], places[0]


def plain(forgery: Forgery) -> None:
    """Replace the encoded update by an update without encoding, although the receipt still names a
    codec.
    """
    header = {
        name: {"dtype": "F32", "shape": [2], "data_offsets": [8 * k, 8 * k + 8]}
        for k, name in enumerate(("fc.weight", "fc.bias"))
    }
    forgery.write(json.dumps(header).encode(), bytes(16))


def lies(codec: Mapping[str, Any]) -> tuple[tuple[str, Spoil, str], ...]:
    """Hostile updates for any codec: receipts that name a wrong codec, and update files with wrong
    tensors.
    """
    return (
        ("codec is not said", says(codec=None), "CodecMismatch"),
        ("codec is its name alone", says(codec=codec["name"]), "CodecMismatch|ReceiptInvalid"),
        ("codec is unheard of", says(codec={**codec, "name": "Zip"}), "CodecMismatch"),
        ("codec has a parameter too many", says(codec={**codec, "x": 1}), "CodecMismatch"),
        ("codec is a list", says(codec=[codec]), "CodecMismatch|ReceiptInvalid"),
        ("update is not encoded at all", plain, "SchemaMismatch"),
        ("buffer is NaN", holds("bn.running_var", float("nan")), "NotFinite"),
        ("encoded tensor comes twice", also("fc.weight:more"), "SchemaMismatch"),
    )


def one_byte_short(tensor: str) -> Spoil:
    """Drop the last byte of a tensor of packed values, and make header and receipt agree."""

    def spoil(forgery: Forgery) -> None:
        header, data = forgery.header, forgery.data
        end = header[tensor]["data_offsets"][1]
        header[tensor]["shape"][0] -= 1
        for name in header.keys() - {"__metadata__"}:
            header[name]["data_offsets"] = [at - (at >= end) for at in header[name]["data_offsets"]]
        forgery.write(header, data[: end - 1] + data[end:])

    return spoil


def packed(codec: Mapping[str, Any], other: Mapping[str, Any]) -> list[tuple[str, Spoil, str]]:
    """Hostile updates for both Int4 and Int2. other: the other one of the two."""
    return [
        *lies(codec),
        ("codec has other bits", says(codec=other), "CodecMismatch"),
        (
            "file is cut",
            lambda f: os.truncate(f.update, f.update.stat().st_size - 1),
            "SizeMismatch",
        ),
        ("file is cut and signed", lambda f: f.write(f.header, f.data[:-1]), "SizeMismatch"),
        ("values are one byte short", one_byte_short("fc.weight"), "SchemaMismatch"),
        ("values claim to be signed", entry("fc.weight", dtype="I8"), "SchemaMismatch"),
        ("scales claim to be half", entry("fc.weight:scales", dtype="F16"), "SchemaMismatch"),
        ("scale is NaN", bits("fc.weight:scales", 0xFFC0), "EncodingInvalid"),
        ("last scale is subnormal", bits("fc.weight:scales", 0x0010, -1), "EncodingInvalid"),
    ]


ENCODED: tuple[tuple[Mapping[str, Any], tuple[Case, ...]], ...] = (
    (
        BFLOAT16,
        cases(
            [
                *lies(BFLOAT16),
                ("bf16 is NaN", bits("fc.weight", 0x7FC0), "NotFinite"),
                ("bf16 is a NaN of one bit", bits("fc.weight", 0xFF81, -1), "NotFinite"),
                ("bf16 is infinite", bits("fc.bias", 0x7F80), "NotFinite"),
                ("bf16 is 1e38", bits("fc.bias", 0x7E96), "TooLarge"),
                ("bf16 claims to be half", entry("fc.bias", dtype="F16"), "SchemaMismatch"),
                ("bf16 claims to be I16", entry("fc.bias", dtype="I16"), "SchemaMismatch"),
            ]
        ),
    ),
    (
        INT8,
        cases(
            [
                *lies(INT8),
                ("scale is NaN", holds("fc.weight:scales", float("nan")), "EncodingInvalid"),
                ("scale is infinite", holds("fc.weight:scales", float("inf")), "EncodingInvalid"),
                ("last scale is -1", holds("fc.weight:scales", -1.0, -1), "EncodingInvalid"),
                ("scale is minus zero", holds("fc.weight:scales", -0.0), "EncodingInvalid"),
                ("scale is 1e30", holds("fc.weight:scales", 1e30), "TooLarge"),
                ("scale overflows", holds("fc.weight:scales", 3e38), "NotFinite|TooLarge"),
                ("value is -128", lambda f: f.spoil("fc.weight", 9, b"\x80"), "EncodingInvalid"),
                ("block is another", says(codec={**INT8, "block": 128}), "CodecMismatch"),
                ("block is text", says(codec={**INT8, "block": "64"}), "CodecMismatch"),
                ("values claim to be unsigned", entry("fc.weight", dtype="U8"), "SchemaMismatch"),
                ("scales are integers", entry("fc.weight:scales", dtype="I32"), "SchemaMismatch"),
                ("scales are in rows", entry("fc.weight:scales", shape=[2, 5]), "SchemaMismatch"),
            ]
        ),
    ),
    (
        INT4,
        cases(
            [
                *packed(INT4, INT2),
                ("scale is -1", bits("fc.weight:scales", 0xBF80), "EncodingInvalid"),
                ("scale is minus zero", bits("fc.weight:scales", 0x8000), "EncodingInvalid"),
                ("scale overflows", bits("fc.weight:scales", 0x7E13), "EncodingInvalid"),
                ("scale is 1e30", bits("fc.weight:scales", 0x7149), "TooLarge"),
                ("value is -8", lambda f: f.spoil("fc.weight", 9, b"\x81"), "EncodingInvalid"),
            ]
        ),
    ),
    (
        INT2,
        cases(
            [
                *packed(INT2, INT4),
                ("scale is infinite", bits("fc.weight:scales", 0xFF00), "EncodingInvalid"),
                ("scale is a ratio alone", bits("fc.weight:scales", 0x0005), "EncodingInvalid"),
                ("scale is 1e30", bits("fc.weight:scales", 0xE295), "TooLarge"),
                (
                    "spare bits are set",
                    lambda f: f.spoil("fc.bias", -1, b"\xff"),
                    "EncodingInvalid",
                ),
            ]
        ),
    ),
    (
        TOPK,
        cases(
            [
                *lies(TOPK),
                ("index comes twice", indices(lambda p: p.__setitem__(1, p[0])), "EncodingInvalid"),
                ("indices are not sorted", indices(first_two_exchanged), "EncodingInvalid"),
                ("index is the length", bits("fc.weight:indices", 640, -1), "EncodingInvalid"),
                (
                    "index is beyond its block",
                    bits("fc.weight:indices", 1024, -1),
                    "EncodingInvalid",
                ),
                ("index is -1", bits("fc.weight:indices", 0xFFFF, -1), "EncodingInvalid"),
                (
                    "indices are all the same",
                    indices(lambda p: p.__setitem__(slice(None), [3] * len(p))),
                    "EncodingInvalid",
                ),
                ("value kept is NaN", holds("fc.weight", float("nan")), "NotFinite"),
                ("value kept is infinite", holds("fc.weight", float("-inf"), -1), "NotFinite"),
                ("value kept is 1e38", holds("fc.weight", 1e38), "TooLarge"),
                ("fraction is another", says(codec={**TOPK, "fraction": 0.2}), "CodecMismatch"),
                (
                    "indices claim to be bf16",
                    entry("fc.weight:indices", dtype="BF16"),
                    "SchemaMismatch",
                ),
                (
                    "indices are half as many",
                    entry("fc.weight:indices", dtype="I32", shape=[32]),
                    "SchemaMismatch",
                ),
            ]
        ),
    ),
)
