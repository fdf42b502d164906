"""Finds records that have the text of an earlier one with other labels, across all pieces.

In a piece, `labeled.hashes` has a hash of each record's text and one of its whole content (uint64),
and `labeled.places` says where the record is.
"""

import contextlib
from array import array
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from fedtrain.recipes.data.cache import write_durably
from fedtrain.recipes.data.copies import hash_text
from fedtrain.recipes.data.encoding import Encoded
from fedtrain.recipes.data.places import read_places, write_places
from fedtrain.recipes.data.record_types import Location
from fedtrain.recipes.data.remedies import warn

_STEM = "labeled"
_HASHES_FILE = f"{_STEM}.hashes"
_TEXT_SLOTS = 2**18
_BLOCK_BYTES = 2**18


@contextlib.contextmanager
def write_labeled(piece: Path) -> Iterator[Callable[[Encoded, Location], None]]:
    """Yield a function that notes the next usable record of `piece`, held out or not."""
    with write_durably(piece / _HASHES_FILE) as file, write_places(piece / _STEM) as note_place:

        def note(record: Encoded, location: Location) -> None:
            hashes = [hash_text(record.key), hash_text("\n".join(record.content))]
            file.write(array("Q", hashes))
            note_place(location)

        yield note


def describe_conflicts(source: str, pieces: Sequence[Path]) -> Iterator[str]:
    """The warning about the `pieces` of the files that the field `source` names, if any."""
    earliest = np.zeros((_TEXT_SLOTS, 2), np.uint64)
    count = 0
    first_place = ""
    for piece in pieces:
        for start, hashes in _read_blocks(piece):
            conflicts = _find_conflicts(hashes, earliest)
            if len(conflicts) and not count:
                index = start + int(conflicts[0])
                first_place = read_places([piece / _STEM], [index])[index]
            count += len(conflicts)
    if count:
        records = "1 record has" if count == 1 else f"{count} records have"
        yield warn(
            source,
            f"at least {records} the text of an earlier one with different labels, first in "
            f"{first_place}; keep one version of each text, e.g. one annotator's file",
        )


def _find_conflicts(hashes: NDArray[np.uint64], earliest: NDArray[np.uint64]) -> NDArray[np.intp]:
    """The positions of the `hashes` that contradict `earliest`, to which new texts are added.

    A slot keeps the hashes of the first record whose text falls into it. Memory is therefore fixed,
    and a very large corpus is checked only in part.
    """
    slots = hashes[:, 0] % np.uint64(_TEXT_SLOTS)
    distinct, first = np.unique(slots, return_index=True)
    is_free = earliest[distinct, 0] == 0
    earliest[distinct[is_free]] = hashes[first[is_free]]
    has_same_text, has_same_content = (earliest[slots] == hashes).T
    return np.flatnonzero(has_same_text & ~has_same_content)


def _read_blocks(piece: Path) -> Iterator[tuple[int, NDArray[np.uint64]]]:
    """The position of each block's first record, and its hashes, of shape (records, 2)."""
    start = 0
    with (piece / _HASHES_FILE).open("rb") as file:
        while block := file.read(_BLOCK_BYTES):
            hashes = np.frombuffer(block, np.uint64).reshape(-1, 2)
            yield start, hashes
            start += len(hashes)
