"""The layout of a safetensors file: dtypes, offsets, and the checks of a header.

A safetensors file begins with the length of its header, in eight bytes (little endian). After the
header's length come the JSON header and the tensors' bytes, end to end, row-major and little endian
(README of safetensors, "Format"). `parse_header` is stricter than the safetensors library, which
accepts duplicate names and unlimited headers.
"""

import json
import math
import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

Array = np.ndarray[Any, Any]
TensorType = tuple[str, str, tuple[int, ...]]
"""A tensor's name, dtype and shape."""
Tiles = Iterable[tuple[int, Array]]
"""Parts of a flattened tensor: (position of the first element, values)."""

HEADER_LIMIT = 100_000_000
"""Largest header in bytes, as in the safetensors library; `TensorFile` may set a lower limit."""

_ITEM_DTYPES: Mapping[str, str] = {
    "F64": "<f8",
    "F32": "<f4",
    "F16": "<f2",
    "BF16": "<u2",
    "I64": "<i8",
    "I32": "<i4",
    "I16": "<i2",
    "I8": "|i1",
    "U8": "|u1",
    "BOOL": "|b1",
}
_NAMES = {np.dtype(code): name for name, code in _ITEM_DTYPES.items()}
FLOATING = frozenset({"F64", "F32", "F16", "BF16"})


class TensorFileError(ValueError):
    """A safetensors file is unusable; `reason` names the fault in one CamelCase word.

    `file` is the file's name, if the message begins with it.
    """

    def __init__(self, reason: str, message: str, *, file: str | None = None) -> None:
        super().__init__(message[:300])
        self.file = file
        self.reason = reason


@dataclass(frozen=True, slots=True)
class TensorInfo:
    """One tensor of a file; `begin` and `end` are byte offsets in the file's data section."""

    name: str
    dtype: str
    shape: tuple[int, ...]
    begin: int
    end: int

    @property
    def nbytes(self) -> int:
        return self.end - self.begin

    @property
    def count(self) -> int:
        """The tensor's number of elements; 1 for a scalar, whose shape is ()."""
        return math.prod(self.shape)


def numpy_dtype(dtype: str) -> np.dtype[Any]:
    """The numpy dtype for a safetensors dtype; BF16 becomes uint16 with the same bits."""
    try:
        return np.dtype(_ITEM_DTYPES[dtype])
    except KeyError:
        raise TensorFileError("DtypeUnsupported", f"{dtype} is not a supported dtype") from None


def dtype_name(array: np.ndarray[Any, Any]) -> str:
    """The safetensors dtype of an array; uint16 means BF16, because numpy has no bfloat16."""
    try:
        return _NAMES[array.dtype.newbyteorder("<")]
    except KeyError:
        raise TensorFileError("DtypeUnsupported", f"{array.dtype} is not supported") from None


def item_size(dtype: str) -> int:
    return numpy_dtype(dtype).itemsize


def plan(tensors: Iterable[TensorType]) -> tuple[TensorInfo, ...]:
    """Assign each tensor (name, dtype, shape) its place in a file; the result is sorted by name.

    Tensors with wider items come first (then by name), so that every tensor is aligned for readers
    that map the file. Raises TensorFileError for a duplicate name or an unknown dtype.
    """
    wanted = sorted(tensors, key=lambda tensor: (-item_size(tensor[1]), tensor[0]))
    placed: dict[str, TensorInfo] = {}
    begin = 0
    for name, dtype, shape in wanted:
        if name in placed:
            raise TensorFileError("DuplicateName", f"tensor {name!r} appears twice")
        end = begin + math.prod(shape) * item_size(dtype)
        placed[name] = TensorInfo(name, dtype, tuple(shape), begin, end)
        begin = end
    return tuple(placed[name] for name in sorted(placed))


def encode_header(tensors: Iterable[TensorInfo], metadata: Mapping[str, str] | None) -> bytes:
    """Encode a header, padded with spaces so that the file's data begins at a multiple of 8."""
    document: dict[str, Any] = {"__metadata__": dict(sorted(metadata.items()))} if metadata else {}
    for info in sorted(tensors, key=lambda info: info.begin):
        document[info.name] = {
            "dtype": info.dtype,
            "shape": list(info.shape),
            "data_offsets": [info.begin, info.end],
        }
    text = json.dumps(document, separators=(",", ":")).encode()
    text += b" " * (-len(text) % 8)
    if len(text) > HEADER_LIMIT:
        raise TensorFileError("HeaderTooLarge", f"{len(document)} tensors do not fit one header")
    return struct.pack("<Q", len(text)) + text


def parse_header(text: bytes, data_size: int) -> tuple[dict[str, TensorInfo], dict[str, str]]:
    """Parse the header of a file with `data_size` data bytes; return (tensors by name, metadata).

    Raises TensorFileError unless names are unique and the tensors cover the data exactly.
    """
    if not text.startswith(b"{"):
        raise TensorFileError("HeaderInvalid", "the header does not begin with '{'")
    try:
        # Decode the header as UTF-8 first: json would accept UTF-16 and UTF-32, which other readers
        # of safetensors files reject.
        document = json.loads(text.decode(), object_pairs_hook=reject_duplicates)
    except TensorFileError:
        raise
    except (ValueError, RecursionError) as error:
        message = f"the header is not JSON: {str(error)[:100]}"
        raise TensorFileError("HeaderInvalid", message) from None
    metadata = document.pop("__metadata__", {})
    if not isinstance(metadata, dict) or not all(isinstance(v, str) for v in metadata.values()):
        raise TensorFileError("HeaderInvalid", "__metadata__ must hold strings")
    tensors = {name: _parse_tensor(name, entry) for name, entry in sorted(document.items())}
    _check_coverage(tensors, data_size)
    return tensors, metadata


def reject_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """An `object_pairs_hook` for JSON that raises TensorFileError if a key is repeated."""
    document = dict(pairs)
    if len(document) != len(pairs):
        raise TensorFileError("DuplicateName", "the same name appears twice")
    return document


def _parse_tensor(name: str, entry: Any) -> TensorInfo:
    shown = ascii(name[:80])
    if not isinstance(entry, dict) or entry.keys() != {"dtype", "shape", "data_offsets"}:
        raise TensorFileError("HeaderInvalid", f"the header entry of {shown} is malformed")
    dtype, shape, offsets = entry["dtype"], entry["shape"], entry["data_offsets"]
    if not isinstance(dtype, str) or dtype not in _ITEM_DTYPES:
        raise TensorFileError("DtypeUnsupported", f"{shown} has the unsupported dtype {dtype!r}")
    if not _is_index_list(shape) or not _is_index_list(offsets) or len(offsets) != 2:
        raise TensorFileError("HeaderInvalid", f"{shown} has an impossible shape or offset")
    if not name.isprintable() and any("\ud800" <= letter <= "\udfff" for letter in name):
        raise TensorFileError("HeaderInvalid", f"the name {shown} is not text")
    info = TensorInfo(name, dtype, tuple(shape), offsets[0], offsets[1])
    if info.nbytes != info.count * item_size(dtype):
        raise TensorFileError("LayoutInvalid", f"{shown} has offsets that do not fit its shape")
    return info


def _is_index_list(numbers: Any) -> bool:
    return (
        isinstance(numbers, list)
        and len(numbers) <= 64
        and all(type(number) is int and 0 <= number < 2**63 for number in numbers)
    )


def _check_coverage(tensors: Mapping[str, TensorInfo], data_size: int) -> None:
    reached = 0
    for info in sorted(tensors.values(), key=lambda info: (info.begin, info.end)):
        if info.begin != reached:
            shown = ascii(info.name[:80])
            raise TensorFileError("LayoutInvalid", f"{shown} overlaps another or leaves a hole")
        reached = info.end
    if reached != data_size:
        message = f"the header declares {reached} bytes of tensors, but the file has {data_size}"
        raise TensorFileError("SizeMismatch", message)
