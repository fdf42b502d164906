"""A `normBound` that does not fit the updates never spoils a sealed training unnoticed."""

import re

import numpy as np
import pytest

from benchmarks.harness.sealed_federation import updates

NAMES, SHAPES = ["north", "south", "west"], {"a": (400, 25), "b": (7,)}


def norm(arrays):
    return float(np.linalg.norm(np.concatenate([array.reshape(-1) for array in arrays])))


@pytest.mark.thorough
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


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("bound", "warns"), [(1e-3, False), (1e4, False), (1e6, True), (1e9, True)]
)
def test_a_participant_warns_of_the_true_rounding_error(federation, capsys, bound, warns):
    one, delta = federation(NAMES, SHAPES, holders=2, bound=bound), updates(NAMES, SHAPES)["north"]
    one.run_round(dict.fromkeys(NAMES, delta))
    warned = re.findall(r"rounding error of (\S+),", capsys.readouterr().err)
    error = norm(one.tensor(name) - delta[name].reshape(-1) for name in SHAPES)
    assert [float(text) for text in warned] == pytest.approx([error] * 3 if warns else [], rel=0.01)


def test_the_rounding_error_is_the_documented_one(federation):
    one, delta = federation(NAMES, SHAPES, holders=2, bound=100), updates(NAMES, SHAPES)["north"]
    one.run_round(dict.fromkeys(NAMES, delta))
    error = norm(one.tensor(name) - delta[name].reshape(-1) for name in SHAPES)
    assert error == pytest.approx(100 * len(NAMES) * np.sqrt(10_007 / 12) / 2**30, rel=0.05)


def test_updates_in_the_clear_have_no_mean_norm(federation):
    one = federation(NAMES, SHAPES, sealed=False)
    assert "meanNorm" not in one.run_round(updates(NAMES, SHAPES)).result
