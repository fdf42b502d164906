"""Finds text that test records share, such as a disclaimer, which a model is meant to repeat."""

from collections.abc import Iterable, Sequence, Set
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

RUN_TOKENS, FEWEST_RECORDS = 12, 2
"""A run of so many tokens is shared if so many test records have it. Shorter runs would include
most dates and phone numbers, because many tokenizers have a token for each digit."""
_HASH_BASE = 0x9E3779B97F4A7C15

Tokens = NDArray[np.integer[Any]]


class SharedStretches:
    """The stretches of tokens that enough test records contain whole.

    Runs from different records can overlap to form a text that none of them has.
    """

    def __init__(self, tests: Iterable[Iterable[Tokens]]) -> None:
        self._records = ["|".join(_spell(row.tolist()) for row in rows) for rows in tests]
        self._known: dict[str, bool] = {}

    def __contains__(self, tokens: Sequence[int]) -> bool:
        if (text := _spell(tokens)) not in self._known:
            self._known[text] = sum(text in record for record in self._records) >= FEWEST_RECORDS
        return self._known[text]


def _spell(tokens: Sequence[int]) -> str:
    return f" {' '.join(map(str, tokens))} "


def find_shared_runs(tests: Iterable[Iterable[Tokens]]) -> set[int]:
    """The hashes of the shared runs, from the learned tokens of each distinct record's rows."""
    runs = [np.unique(np.concatenate([hash_runs(row) for row in rows])) for rows in tests]
    hashes, records = np.unique(np.concatenate(runs), return_counts=True)
    return set(hashes[records >= FEWEST_RECORDS].tolist())


def mark_shared(tokens: Tokens, shared: Set[int]) -> NDArray[np.bool_]:
    """Whether each token is in one of the `shared` runs."""
    is_shared = np.zeros(len(tokens), bool)
    for start, run in enumerate(hash_runs(tokens).tolist()):
        if run in shared:
            is_shared[start : start + RUN_TOKENS] = True
    return is_shared


def hash_runs(tokens: Tokens) -> NDArray[np.uint64]:
    """A polynomial hash of each run, modulo 2**64."""
    if len(tokens) < RUN_TOKENS:
        return np.empty(0, np.uint64)
    powers = np.cumprod(np.full(RUN_TOKENS, _HASH_BASE, np.uint64))
    runs = sliding_window_view(tokens.astype(np.uint64), RUN_TOKENS)
    return np.asarray(runs @ powers, dtype=np.uint64)
