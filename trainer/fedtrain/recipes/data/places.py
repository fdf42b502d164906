"""Notes the file and line of each record in the token cache, in `NAME.places` beside its tokens."""

import contextlib
import itertools
import json
from collections.abc import Callable, Collection, Iterator, Sequence
from json.encoder import encode_basestring_ascii
from pathlib import Path

from fedtrain.recipes.data.cache import write_durably
from fedtrain.recipes.data.record_types import Location

_SUFFIX = ".places"


@contextlib.contextmanager
def write_places(stem: Path) -> Iterator[Callable[[Location], object]]:
    """Yield a function that notes where the next record of the split `stem` is."""
    with write_durably(stem.with_suffix(_SUFFIX)) as file:
        yield lambda location: file.write(f"{encode_basestring_ascii(str(location))}\n".encode())


def read_places(stems: Sequence[Path], indexes: Collection[int]) -> dict[int, str]:
    """The places of some records of a split, whose pieces are `stems`."""
    lines = itertools.chain.from_iterable(map(_read_lines, stems))
    return {index: json.loads(line) for index, line in enumerate(lines) if index in indexes}


def _read_lines(stem: Path) -> Iterator[str]:
    with stem.with_suffix(_SUFFIX).open(encoding="ascii") as file:
        yield from file
