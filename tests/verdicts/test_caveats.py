"""Each flaw of a model has a clause for people, and a number for metrics."""

import pytest

from fedoperator.api.score_status import Coverage
from fedoperator.verdicts import caveats
from fedoperator.verdicts.regression import Fall
from fedoperator.verdicts.result import ModelScores

KINDS = (
    "missing_evaluators",
    "missing_updates",
    "missing_at_end",
    "worse_than_initial",
    "worse_for_evaluators",
    "not_compared",
    "truncated",
)
FALL = Fall(metric="accuracy", value=2 / 3, initial=0.9, may_be_chance=False)
LATE = {"missing_evaluators": "north (Late), south (Late)"}


@pytest.mark.parametrize(
    ("flaws", "clauses", "counts"),
    [
        ({}, [], {}),
        (
            LATE | {"coverage": Coverage(round=3, missing=2)},
            ["not evaluated by north (Late), south (Late)"],
            {"missing_evaluators": 2},
        ),
        # An older status has no coverage, so it only shows that somebody is missing.
        (LATE, ["not evaluated by north (Late), south (Late)"], {"missing_evaluators": 1}),
        ({"absent": [*"abcd"]}, ["trained without a, b, c and 1 more"], {"missing_updates": 4}),
        ({"missing_at_end": ["a"]}, ["trained without a at the end"], {"missing_at_end": 1}),
        (
            {"truncated": [*"abcd"]},
            ["truncated to adapterRank for the evaluation by a, b, c and 1 more"],
            {"truncated": 1},
        ),
        (
            {"fall": FALL},
            ["worse than the initial model (accuracy 0.6667 against 0.9)"],
            {"worse_than_initial": 1},
        ),
        (
            {"fall": FALL.replace(may_be_chance=True)},
            ["worse than the initial model (accuracy 0.6667 against 0.9, which may be chance)"],
            {"worse_than_initial": 1},
        ),
        (
            {"absent": ["west"], "uncompared_round": 1},
            ["trained without west", "not compared with round 1 (the evaluators changed)"],
            {"missing_updates": 1, "not_compared": 1},
        ),
    ],
)
def test_the_clauses_and_the_numbers_show_the_same_flaws(flaws, clauses, counts):
    scores = ModelScores(round=3, **flaws)
    assert caveats.list_caveats(scores) == clauses
    assert caveats.count_caveats(scores, is_recipe=False) == dict.fromkeys(KINDS, 0) | counts
