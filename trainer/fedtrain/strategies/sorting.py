"""Sorts updates' values at each coordinate, for coordinatewise strategies such as the median."""

from collections.abc import Iterator, Sequence
from functools import lru_cache

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.mean import weighted_mean

NETWORK_LIMIT = 64
"""Largest number of rows for a sorting network, which is 2 to 10 times faster than column sorts."""

BLOCK = 4096
"""Columns that are sorted at a time, so that a few hundred rows fit in the CPU cache."""


def sort_rows(rows: list[Array]) -> list[Array]:
    """Sort flat arrays of one length, so that the values at each coordinate ascend from row to row.

    `sort_rows` overwrites both the list `rows` and its arrays. The order of -0.0 and 0.0 is
    undefined.
    """
    return _sort_by_network(rows) if len(rows) <= NETWORK_LIMIT else _sort_by_blocks(rows)


def _sort_by_network(rows: list[Array]) -> list[Array]:
    """Sort by exchanges of whole rows; thanks to a spare row, an exchange needs no copy."""
    spare = np.empty_like(rows[0])
    for low, high in sorting_network(len(rows)):
        np.minimum(rows[low], rows[high], out=spare)
        np.maximum(rows[low], rows[high], out=rows[high])
        rows[low], spare = spare, rows[low]
    return rows


def _sort_by_blocks(rows: list[Array]) -> list[Array]:
    for start in range(0, rows[0].size, BLOCK):
        block = np.stack([row[start : start + BLOCK] for row in rows], axis=1)
        block.sort(axis=1)
        for row, values in zip(rows, block.T, strict=True):
            row[start : start + BLOCK] = values
    return rows


@lru_cache(maxsize=8)
def sorting_network(count: int) -> tuple[tuple[int, int], ...]:
    """The comparators of Batcher's odd-even merge sort (Knuth, TAOCP 3, 5.2.2, Algorithm M)."""
    return tuple(_comparators(count))


def _comparators(count: int) -> Iterator[tuple[int, int]]:
    p = 1
    while p < count:
        k = p
        while k >= 1:
            for j in range(k % p, count - k, 2 * k):
                for i in range(j, min(j + k, count - k)):
                    if i // (2 * p) == (i + k) // (2 * p):
                        yield i, i + k
            k //= 2
        p *= 2


def median_of_sorted(rows: Sequence[Array]) -> Array:
    """The median of sorted rows; for an even number, the mean of the two middle rows."""
    half = len(rows) // 2
    if len(rows) % 2:
        return rows[half]
    return np.multiply(np.add(rows[half - 1], rows[half]), 0.5)


def mean(rows: Sequence[Array]) -> Array:
    """The plain mean of rows, which are added in the list's order."""
    return weighted_mean(rows, np.full(len(rows), 1 / len(rows), np.float32))


def normalize_zeros(values: Array) -> Array:
    """A copy with 0.0 for -0.0, since the sorted order of -0.0 and 0.0 depends on the machine."""
    copy: Array = values + 0.0
    return copy
