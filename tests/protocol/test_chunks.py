"""Sites and gateway exchange files in pieces, and the sender knows which pieces are missing."""

import itertools
import random
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.protocol import chunks
from fedoperator.protocol.chunks import Chunk


def test_a_piece_names_its_first_and_last_byte() -> None:
    assert Chunk(0, 100, 1000).content_range == "bytes 0-99/1000"


@pytest.mark.parametrize("piece", [Chunk(0, 0, 0), Chunk(0, 1, 1), Chunk(7, 9, 10**17)])
def test_content_range_is_read_as_it_was_written(piece: Chunk) -> None:
    assert Chunk.from_content_range(piece.content_range) == piece


@pytest.mark.parametrize(
    "header",
    [
        *("", "bytes", "bytes */7", "bytes 0-9/*", "bytes 0-10/10", "bytes 5-4/10", "bytes 0--1/0"),
        *("bytes -1-4/10", f"bytes 0-4/{10**18}", "bytes 0-4/10\n", "bytes ٠-٤/10", "items 0-4/10"),
    ],
)
def test_a_range_outside_its_file_is_refused(header: str) -> None:
    with pytest.raises(ValueError, match="Content-Range"):
        Chunk.from_content_range(header)


def test_the_crc_of_parts_is_the_crc_of_the_whole() -> None:
    assert chunks.format_crc(zlib.crc32(b"6789", zlib.crc32(b"12345"))) == "cbf43926"


@given(total=st.integers(0, 200), size=st.integers(1, 50), seed=st.integers(0, 99))
def test_arrived_and_missing_pieces_are_the_whole_file(total: int, size: int, seed: int) -> None:
    chosen = random.Random(seed)
    cuts = sorted({0, total, *(chosen.randint(0, total) for _ in range(8))})
    every = [Chunk(a, b, total) for a, b in itertools.pairwise(cuts)] or [Chunk(0, 0, 0)]
    arrived = [piece for piece in every if chosen.random() < 0.5]
    left = list(chunks.missing_chunks(total, arrived, size))
    assert all(piece.size <= size for piece in left)
    places = [place for piece in [*arrived, *left] for place in range(piece.start, piece.stop)]
    assert sorted(places) == list(range(total))
    assert not list(chunks.missing_chunks(total, [*arrived, *left], size))


@pytest.mark.parametrize("piece", [Chunk(0, 0, 0), Chunk(0, 1, 1), Chunk(7, 9, 10**17)])
def test_a_query_is_read_as_it_was_written(piece: Chunk) -> None:
    assert Chunk.from_query(piece.query) == piece


@pytest.mark.parametrize(
    "numbers", ["", "0 1", "5 5 9", "5 4 9", "0 10 9", "-1 4 9", "0 0 9", "0 4 1e3", "0 ٤ 9"]
)
def test_a_query_outside_its_file_is_refused(numbers: str) -> None:
    with pytest.raises(ValueError, match=r"whole numbers|not a part"):
        Chunk.from_query(dict(zip(("start", "stop", "total"), numbers.split(), strict=False)))
