"""Marks tests that `.ci/run` leaves to `make test-release` or `make test-weekly`.

`for_release` marks a test that takes long. `crossed` and `some` mark all combinations except
a sample, which is the same in every run.
"""

import hashlib
import itertools
import math
from collections.abc import Sequence
from typing import Any

import pytest

for_release = pytest.mark.release


def crossed(*axes: Sequence[Any]) -> list[Any]:
    """All combinations of one value of each axis, as parameters of a pytest test.

    The sample has only enough combinations to use every value of every axis.
    """
    sampled = {tuple(n % len(axis) for axis in axes) for n in range(max(map(len, axes)))}
    return [
        pytest.param(
            *(values := [axis[place] for axis, place in zip(axes, at, strict=True)]),
            marks=() if at in sampled else for_release,
            id="-".join(map(str, values)),
        )
        for at in itertools.product(*(range(len(axis)) for axis in axes))
    ]


def some(values: Sequence[Any], *, of: int, ids: Any = str) -> list[Any]:
    """All values; the sample has one in `of` values, chosen by a hash of the value's name."""
    names = [ids(value) for value in values]
    order = sorted(names, key=lambda name: hashlib.sha256(name.encode()).digest())
    sampled = set(order[: math.ceil(len(order) / of)])
    return [
        pytest.param(value, marks=() if name in sampled else for_release, id=name)
        for value, name in zip(values, names, strict=True)
    ]
