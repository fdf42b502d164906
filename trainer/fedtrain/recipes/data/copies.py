"""Finds test records that have the text of a training record, which makes the scores too good.

Beside a split's tokens, `NAME.texts` has a hash of each record's text (uint64). Only these hashes
are compared, so no data file is read again, and memory does not grow with the corpus.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import numpy as np
from blake3 import blake3
from numpy.typing import NDArray

from fedtrain.recipes.data.cache import write_durably
from fedtrain.recipes.data.counts import NOTABLE_SHARE
from fedtrain.recipes.data.remedies import warn

MAX_CHECKED = 2**20
"""The number of test records that are looked for among all training records."""
_SUFFIX, _HASH_BYTES, _BLOCK_BYTES = ".texts", 8, 2**18


@functools.lru_cache(maxsize=1)  # A labeled record's text is hashed twice in a row.
def hash_text(text: str) -> int:
    return int.from_bytes(blake3(text.encode(errors="surrogatepass")).digest(_HASH_BYTES))


@contextlib.contextmanager
def write_hashes(stem: Path) -> Iterator[Callable[[str], object]]:
    """Yield a function that notes the text of a record of the split `stem`."""
    with write_durably(stem.with_suffix(_SUFFIX)) as file:
        yield lambda text: file.write(hash_text(text).to_bytes(_HASH_BYTES))


def describe_copies(source: str, training: Sequence[Path], tests: Sequence[Path]) -> Iterator[str]:
    """The line about the copies in the splits `tests`, which the field `source` has chosen.

    A few are no reason for a warning, because short texts such as "No findings" recur by chance.
    """
    checked = _read_first(tests, MAX_CHECKED)
    if not len(checked) or not (copies := _count_among(checked, training)):
        return
    first = "the first " if len(checked) == MAX_CHECKED else ""
    verb = "has" if copies == 1 else "have"
    what = f"{copies} of {first}{len(checked)} test records {verb} the text of a training record"
    if copies > NOTABLE_SHARE * len(checked):
        remedy = "test on records that the model is not trained on"
        yield warn(source, f"{what}, so the scores may be too good; {remedy}")
    else:
        yield f"{source}: {what}"


def _count_among(hashes: NDArray[np.uint64], stems: Sequence[Path]) -> int:
    wanted, repeats = np.unique(hashes, return_counts=True)
    is_found = np.zeros(len(wanted), bool)
    for block in _read_blocks(stems):
        places = np.searchsorted(wanted, block).clip(max=len(wanted) - 1)
        is_found[places[wanted[places] == block]] = True
    return int(repeats[is_found].sum())


def _read_first(stems: Sequence[Path], limit: int) -> NDArray[np.uint64]:
    blocks, count = [np.empty(0, np.uint64)], 0
    for block in _read_blocks(stems):
        blocks.append(block)
        count += len(block)
        if count >= limit:
            break
    return np.concatenate(blocks)[:limit]


def _read_blocks(stems: Sequence[Path]) -> Iterator[NDArray[np.uint64]]:
    for stem in stems:
        with stem.with_suffix(_SUFFIX).open("rb") as file:
            while block := file.read(_BLOCK_BYTES):
                yield np.frombuffer(block, np.uint64)
