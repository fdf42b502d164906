"""Mutates the receipt, the header, the tensors, single bytes or the kind of file of an update.

Most mutated updates get a receipt with their new digest, so that the aggregator checks more than
the digest.
"""

import json
import os
import struct
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from fedtrain.contract import RECEIPT_FILE, UPDATE_FILE
from tests.support.aggregation.hostile import naive
from tests.support.aggregation.hostile.forgery import Forgery
from tests.support.aggregation.hostile.places import PLACES

MIB = 1024 * 1024
WORDS: tuple[Any, ...] = (
    *(None, True, False, 0, 1, -1, 2, 5, 2**31, 2**32, 2**53, 2**53 + 1, 2**63 - 1, 2**63, 2**64),
    *(10**30, 0.5, 1.0, -0.0, 1e18, float("nan"), float("inf"), "", "1", "5", "\ud800", "x" * 5000),
    *([], [0], [[]], {}, {"name": "Int8"}, {"a": {"b": [1]}}, "sha256:" + "1" * 64, "F32", "BF16"),
)
"""Values that may replace any other value in JSON."""

FLOATS = (
    *(0x00000000, 0x80000000, 0x00000001, 0x807FFFFF, 0x3F800000, 0x7F800000, 0xFF800000),
    *(0x7FC00000, 0x7F800001, 0xFFFFFFFF, 0x7F7FFFFF, 0x5B800000, 0x5B800001, 0xDB800000),
)
"""Bits of fp32 values: zeros, subnormals, one, infinities, NaNs, the largest number, and the
largest value that the aggregator accepts.
"""


@dataclass
class Draft:
    """The header and the data of an update, which mutations change before the update is written to
    a file.
    """

    header: dict[str, Any]
    data: bytearray
    rng: Random

    def entry(self) -> dict[str, Any]:
        """A random entry of the update file's header, such as a tensor's dtype and shape, or {} if
        there is none.
        """
        entries = [value for value in self.header.values() if isinstance(value, dict)]
        return self.rng.choice(entries) if entries else {}

    def text(self) -> bytes:
        return json.dumps(self.header).encode()


Mutation = Callable[[Draft], object]


def a_value(draft: Draft) -> None:
    entry, word = draft.entry(), draft.rng.choice(WORDS)
    entry[draft.rng.choice(["dtype", "shape", "data_offsets", "x"])] = word


def a_number(draft: Draft) -> None:
    """Change one number of a tensor's shape or offsets in the update's header."""
    numbers = draft.entry().get(draft.rng.choice(["shape", "data_offsets"]))
    if isinstance(numbers, list) and numbers:
        at = draft.rng.randrange(len(numbers))
        near = numbers[at] if type(numbers[at]) is int else 0
        steps = (1, -1, 4, -4, near, -near, 2**62, -(2**63))
        numbers[at] = draft.rng.choice([*(near + step for step in steps), float(near), *WORDS])


def a_dtype(draft: Draft) -> None:
    draft.entry()["dtype"] = draft.rng.choice([*naive.DTYPES, "F8_E4M3", "f32", "C64"])


def a_name(draft: Draft) -> None:
    old = draft.rng.choice([*draft.header] or [""])
    extra = draft.rng.choice([" ", "\0", "\ud800", "é", "/../x", "\n", "x" * 300, ""])
    draft.header[old + extra] = draft.header.pop(old, {})


def a_tensor_less(draft: Draft) -> None:
    if draft.header:
        del draft.header[draft.rng.choice([*draft.header])]


def a_tensor_more(draft: Draft) -> None:
    count, at = draft.rng.choice([0, 1, 5]), len(draft.data)
    new = {"dtype": "F32", "shape": [count], "data_offsets": [at, at + 4 * count]}
    draft.header[draft.rng.choice(["fc.tied", "extra", "a" * 200])] = new
    draft.data += bytes(4 * count)


def two_exchanged(draft: Draft) -> None:
    one, other, key = draft.entry(), draft.entry(), draft.rng.choice(["data_offsets", "shape"])
    if key in one and key in other:
        one[key], other[key] = other[key], one[key]


def metadata(draft: Draft) -> None:
    words = [{"format": "pt"}, {"a": 1}, {"": ""}, {"a": "b" * 3000}, *WORDS]
    draft.header["__metadata__"] = draft.rng.choice(words)


def a_float(draft: Draft) -> None:
    if len(draft.data) >= 4:
        at = 4 * draft.rng.randrange(len(draft.data) // 4)
        draft.data[at : at + 4] = struct.pack("<I", draft.rng.choice(FLOATS))


def a_half(draft: Draft) -> None:
    """Replace 16 bits of the update: an index, or a bf16 value."""
    if len(draft.data) >= 2:
        at = 2 * draft.rng.randrange(len(draft.data) // 2)
        word = draft.rng.choice([0, 1, 639, 640, 1024, 0x7FC0, 0x7F80, 0x5B80, 0x5B81, 0xFFFF])
        draft.data[at : at + 2] = struct.pack("<H", word)


def a_byte(draft: Draft) -> None:
    if draft.data:
        draft.data[draft.rng.randrange(len(draft.data))] = draft.rng.choice(
            [0, 1, 7, 127, 128, 255]
        )


def a_run(draft: Draft) -> None:
    """Copy bytes of the update from one place to another."""
    if draft.data:
        size = draft.rng.randrange(1, 64)
        one, other = (draft.rng.randrange(len(draft.data)) for _ in range(2))
        run = draft.data[one : one + size]
        draft.data[other : other + len(run)] = run


def a_length(draft: Draft) -> None:
    """Add data to the end of the update, or remove data."""
    change = draft.rng.choice([-1, 1, 4, -4, 1000])
    if change > 0:
        draft.data += bytes(change)
    else:
        del draft.data[change:]


def nothing(_: Draft) -> None:
    """Change nothing, so that the fuzzer also notices if the aggregator refuses a valid update."""


DRAFTS: tuple[Mutation, ...] = (
    *(nothing, nothing, a_value, a_number, a_dtype, a_name, a_tensor_less, a_tensor_more),
    *(two_exchanged, metadata, a_float, a_float, a_half, a_byte, a_run, a_length),
)


def texts(text: bytes, rng: Random) -> bytes:
    """Change the text of a JSON document."""
    at = rng.randrange(len(text) + 1)
    changes: tuple[Callable[[], bytes], ...] = (
        lambda: text[:at],
        lambda: text[:at] + bytes([rng.randrange(256)]) + text[at + 1 :],
        lambda: text[:at] + text[at + rng.randrange(1, 9) :],
        lambda: (
            text[:at] + rng.choice([b"\0", b"\xff", b"{", b"}", b",", b" ", b"NaN"]) + text[at:]
        ),
        # Repeat every field of the JSON document.
        lambda: b"{" + text[1:-1].rstrip(b"\n}") + b"," + text[1:],
        lambda: text.replace(b'": ', b'":'),
        lambda: text.replace(b", ", b",\n\t "),
        lambda: text.decode("utf-8", "replace").encode(
            rng.choice(["utf-16-le", "utf-16", "utf-32"])
        ),
        lambda: text + rng.choice([b" " * rng.choice([1, 7, 4000, 2 * MIB]), b"{}", b"\0"]),
        lambda: rng.choice([b"[", b'{"a":']) * rng.choice([100, 20_000]),
        lambda: b"\xef\xbb\xbf" + text,
    )
    return rng.choice(changes)()


def lengths(length: int, rng: Random) -> int:
    """A false value for the header's length in the update file."""
    near = [max(0, length + step) for step in (-8, -1, 1, 8)]
    return rng.choice([*near, 0, 1, 2**31, 2**32 + length, 2**63, 2**64 - 1, 101 * MIB])


def receipts(document: dict[str, Any], rng: Random) -> None:
    """Change, remove or add one field of a receipt."""
    field, kind = rng.choice([*document]), rng.random()
    if kind < 0.15:
        del document[field]
    elif kind < 0.25:
        document[rng.choice(["self", "weight", "Samples", ""])] = rng.choice(WORDS)
    elif kind < 0.7 and type(document[field]) is int:
        document[field] += rng.choice([1, -1, 10**6])
    else:
        document[field] = rng.choice(WORDS)


def kinds(forgery: Forgery, rng: Random) -> None:
    """Remove or resize the update or its receipt, or replace it by another kind of file."""
    name = rng.choice([UPDATE_FILE, RECEIPT_FILE])
    path = forgery.folder / name
    if rng.random() < 0.2:
        return path.unlink()
    if rng.random() < 0.2:
        return os.truncate(path, rng.choice([0, 1, 100, path.stat().st_size + 2**40]))
    place = rng.choice([*PLACES.values()])
    return forgery.replace(name, lambda path: place(path, forgery))


def mutate(forgery: Forgery, rng: Random) -> None:
    """Apply up to three mutations to a valid update, and sometimes change its receipt or replace
    its files.

    If an update gets no mutation, its receipt is always changed, so that some updates have only a
    false receipt.
    """
    draft = Draft(forgery.header, bytearray(forgery.data), rng)
    changes = rng.choice([0, 1, 1, 1, 2, 3])
    for _ in range(changes):
        rng.choice(DRAFTS)(draft)
    text = draft.text()
    if rng.random() < 0.12:
        text = texts(text, rng)
    length = lengths(len(text), rng) if rng.random() < 0.04 else None
    before = forgery.receipt.read_bytes()
    forgery.write(text, bytes(draft.data), length)
    if rng.random() < 0.15:
        # Write the receipt that the update had before its mutations
        forgery.receipt.write_bytes(before)
        if rng.random() < 0.8:
            forgery.say(size=forgery.update.stat().st_size)
    if changes == 0 or rng.random() < 0.2:
        document = json.loads(forgery.receipt.read_text())
        receipts(document, rng)
        forgery.receipt.write_text(json.dumps(document))
    if rng.random() < 0.06:
        forgery.receipt.write_bytes(texts(forgery.receipt.read_bytes(), rng))
    if rng.random() < 0.05:
        kinds(forgery, rng)
