"""Two models are compared at the evaluators that have a value for both, even an earlier one."""

import pytest

from fedoperator.verdicts.two_rounds import Comparison, compare
from tests.support.verdicts import a_best

WEIGHTS = {"north": 1, "south": 1, "west": 2, "hard": 4}


@pytest.mark.parametrize(
    ("mode", "value", "wins"),
    [
        ("Max", 3, True),
        ("Max", 2, False),
        ("Max", 1, False),
        ("Min", 3, False),
        ("Min", 2, False),
        ("Min", 1, True),
    ],
)
def test_the_newer_model_must_be_strictly_better(mode, value, wins):
    found = compare(a_best(2, value, mode=mode), a_best(1, 2, mode=mode), WEIGHTS)
    assert found == Comparison(newer_wins=wins, basis="Totals", newer=value, older=2)


NORTH, SOUTH = {"values": {"north": 1}}, {"values": {"south": 1}}
BOTH = {"values": {"north": 1, "south": 1}}


@pytest.mark.parametrize(
    ("newer", "older", "basis", "wins"),
    [
        (BOTH, BOTH, "Totals", False),
        (BOTH, {}, "Totals", False),
        ({}, BOTH, "Totals", False),
        ({"from_counts": True}, {}, "Counts", True),
        ({"value": 1}, {"from_counts": True}, "Counts", False),
        (NORTH, SOUTH, "NobodyInCommon", True),
        (NORTH | {"not_finite": ["south"]}, BOTH, "NotFinite", False),
        (BOTH, NORTH | {"not_finite": ["south"]}, "NotFinite", True),
        (NORTH | {"not_finite": ["south"]}, SOUTH | {"not_finite": ["north"]}, "NotFinite", False),
        (
            NORTH | {"not_finite": ["west"]},
            BOTH | {"not_finite": ["west"]},
            "CommonEvaluators",
            False,
        ),
    ],
)
def test_what_both_models_have_decides_how_they_are_compared(newer, older, basis, wins):
    found = compare(a_best(2, **newer), a_best(1, **older), WEIGHTS)
    assert (found.basis, found.newer_wins) == (basis, wins)


@pytest.mark.parametrize(
    ("of", "mode", "new", "old", "wins"),
    [
        ("Mean", "Max", (9 + 1 + 2 * 3) / 4, (4 + 2 + 2 * 6) / 4, False),
        ("Worst", "Max", 1, 2, False),
        ("Best", "Max", 9, 6, True),
        ("Worst", "Min", 9, 6, False),
        ("Best", "Min", 1, 2, True),
    ],
)
@pytest.mark.parametrize("carried", [None, {"hard": 0}])
def test_a_value_that_is_missing_or_carried_unchanged_does_not_count(
    of, mode, new, old, wins, carried
):
    newer = a_best(2, of=of, mode=mode, values={"north": 9, "south": 1, "west": 3}, carried=carried)
    older = a_best(1, of=of, mode=mode, values={"north": 4, "south": 2, "west": 6, "hard": 0})
    found = compare(newer, older, WEIGHTS)
    assert (found.newer, found.older, found.newer_wins, found.evaluators) == (new, old, wins, 3)


@pytest.mark.parametrize(
    ("newer", "older", "wins"),
    [
        (BOTH, NORTH | {"carried": {"south": 0}}, True),
        (BOTH, NORTH | {"carried": {"south": 2}}, False),
        ({"values": {"north": 1.5}, "carried": {"south": 0}}, BOTH, False),
        # Only a new evaluator wins a tie.
        (BOTH, NORTH | {"carried": {"south": 1}}, False),
        (BOTH, NORTH, True),
        (NORTH | {"carried": {"west": 1}}, BOTH, False),
    ],
)
def test_a_missing_evaluator_counts_with_its_last_score(newer, older, wins):
    assert compare(a_best(2, **newer), a_best(1, **older), WEIGHTS).newer_wins is wins


def test_rounding_does_not_break_a_tie_of_84_correct_answers():
    older = a_best(1, values={"north": 41 / 44, "south": 20 / 20, "east": 23 / 28})
    newer = a_best(3, values={"north": 42 / 44, "east": 23 / 28}, carried={"south": 19 / 20})
    found = compare(newer, older, {"north": 44, "south": 20, "east": 28})
    assert not found.newer_wins
    assert found.newer == found.older == pytest.approx(84 / 92)
