"""A `normBound` that does not fit the updates never spoils a sealed training unnoticed."""

import numpy as np
import pytest

from tests.sealing.conftest import updates

NAMES, SHAPES = ["north", "south", "west"], {"a": (400, 25), "b": (7,)}


def norm(arrays):
    return float(np.linalg.norm(np.concatenate([array.reshape(-1) for array in arrays])))


@pytest.mark.parametrize("bound", [1e-3, 1.0, 1e6])
def test_the_aggregator_reports_the_norm_of_the_opened_mean(federation, bound):
    one = federation(NAMES, SHAPES, holders=2, bound=bound)
    message = one.run_round(updates(NAMES, SHAPES))
    moved = norm(one.tensor(name) for name in SHAPES)
    assert moved > 0
    assert message.result["meanNorm"] == pytest.approx(moved, rel=1e-5)


def test_a_mean_that_was_rounded_away_has_the_norm_zero(federation):
    one = federation(NAMES, SHAPES, holders=2, bound=1e9)
    assert one.run_round(updates(NAMES, SHAPES)).result["meanNorm"] == 0


def test_updates_in_the_clear_have_no_mean_norm(federation):
    one = federation(NAMES, SHAPES, sealed=False)
    assert "meanNorm" not in one.run_round(updates(NAMES, SHAPES)).result
