"""An earlier round is called better only if its score can be compared with the last one."""

import pytest

from fedoperator.api.score_status import BetterRound
from fedoperator.verdicts import better_round, result
from fedtrain.contract import GROUP_SIZE
from tests.support.reports import a_training
from tests.support.verdicts import a_best, a_model

SECOND = BetterRound(round=2, metric="accuracy", value=0.9)


@pytest.mark.parametrize(
    ("last", "expected"),
    [
        (a_best(3, 0.8), SECOND.replace(last_value=0.8)),
        (a_best(3, 0.9), None),
        (a_best(3, 0.95), None),
        (a_best(3, 0.8, from_counts=True), None),
        (a_best(3, 0.85, values={"south": 0.85}), None),
        (
            a_best(3, 0.95, values={"north": 0.95}),
            SECOND.replace(value=1, last_value=0.95, evaluators=1),
        ),
        (a_best(3, 1, values={"north": 1}, not_finite=["south"]), SECOND),
        (None, SECOND),
    ],
)
def test_the_best_round_must_beat_the_last_at_the_same_evaluators(last, expected):
    best = a_best(2, 0.9, values={"north": 1, "south": 0.8})
    assert better_round.judge(best, last, {"north": 1, "south": 1}) == expected


@pytest.mark.parametrize(
    ("fields", "ending"),
    [
        ({"last_value": 2 / 3}, " instead of 0.6667"),
        ({"last_value": 0, "evaluators": 1}, " instead of 0, at the 1 evaluator that scored both"),
        (
            {"last_value": 0, "evaluators": 1, "carried": 1},
            " instead of 0, counting the last score of 1 missing evaluator",
        ),
        ({}, ", whereas an evaluator got NaN or infinity for the last model"),
    ],
)
def test_the_description_says_what_was_compared(fields, ending):
    text = better_round.describe(SECOND.replace(**fields))
    assert text == f"round 2 was better (accuracy 0.9{ending})"


@pytest.mark.parametrize(("delivered", "expected"), [("Last", SECOND), ("Best", None)])
def test_no_round_is_better_than_a_result_that_is_the_best(delivered, expected):
    training = a_training(spec={"result": delivered}, ranked_rounds=[3], better_round=SECOND)
    assert better_round.find_better(training) == expected


@pytest.mark.parametrize(
    ("last", "protected", "is_kept"),
    [
        (a_model(4), [], True),
        (a_model(5), [], False),
        (a_model(5), [1], False),
        (a_model(5), [1, 2], True),
        (None, [], False),
    ],
)
def test_round_two_is_kept_among_the_last_three_or_the_best(last, protected, is_kept):
    training = a_training(global_model=last, kept=[a_best(number) for number in protected])
    assert result.is_kept(training, SECOND.round) is is_kept


@pytest.mark.parametrize(
    ("group_size", "members", "is_shown"),
    [(1, 0, True), (12, 0, False), (1, 1, True), (12, 1, False), (1, 10, False)],
)
def test_copies_of_a_text_or_a_test_set_count_once(group_size, members, is_shown):
    metrics = {"accuracy": 0.8, GROUP_SIZE: group_size}
    rows = [
        {"name": f"p{n}", "together": metrics, "records": {"together": 500 // members}}
        for n in range(members)
    ]
    training = a_training(
        global_model=a_model(3),
        evaluated_round=3,
        metrics=metrics,
        coverage=[{"round": 3, "scored": members or 1, "records": 500}],
        baselines={"round": 3, "participants": rows} if rows else None,
        ranked_rounds=[3],
        better_round=SECOND.replace(last_value=0.8),
    )
    assert (better_round.find_notable(training) is not None) is is_shown


@pytest.mark.parametrize(("best", "is_shown"), [(44, False), (70, True)])
def test_a_recipes_round_with_a_slightly_higher_chrf_is_not_called_better(best, is_shown):
    training = a_training(
        spec={"recipe": {"name": "SFT", "data": {"files": ["a"], "testFiles": ["b"]}}},
        global_model=a_model(3),
        evaluated_round=3,
        metrics={"chrf": 43},
        coverage=[{"round": 3, "scored": 1, "records": 60}],
        ranked_rounds=[3],
        better_round=BetterRound(round=2, metric="chrf", value=best, last_value=43),
    )
    assert (better_round.find_notable(training) is not None) is is_shown
