"""An earlier round is called better only if its score can be compared with the last one."""

import pytest

from fedoperator.api.score_status import BetterRound
from fedoperator.verdicts import better_round
from tests.support.reports import a_training
from tests.support.verdicts import a_best, a_model, a_spread, stop_by

SECOND = BetterRound(round=2, metric="accuracy", value=0.9)


def history(*metrics):
    return [{"round": number, "metrics": one} for number, one in enumerate(metrics, 1)]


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


@pytest.mark.parametrize(("result", "expected"), [("Last", SECOND), ("Best", None)])
def test_no_round_is_better_than_a_result_that_is_the_best(result, expected):
    training = a_training(spec={"result": result}, ranked_rounds=[3], better_round=SECOND)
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
    assert better_round.is_kept(training, SECOND) is is_kept


@pytest.mark.parametrize(
    ("past", "expected"),
    [
        (history({"loss": 3}, {"loss": 1}, {"loss": 2}), (2, "loss", 1, "Min", False)),
        (history({"loss": 1}, {"f1": 0.5}, {"f1": 0.75}), (3, "f1", 0.75, "Max", True)),
        (history({"f1": 0.5}, {"f1": 0.5}), (1, "f1", 0.5, "Max", True)),
        (history({"drift": 1}, {"drift": 2}), None),
        (None, None),
    ],
)
def test_the_best_total_is_the_first_best_value_of_the_main_metric(past, expected):
    best = better_round.find_best_total(a_training(evaluations=past, from_counts=["f1"]))
    assert (best and (best.round, best.metric, best.value, best.mode, best.from_counts)) == expected


@pytest.mark.parametrize(
    ("status", "last_value"),
    [
        ({"best": a_best(2)}, 0.8),
        ({"evaluations": history({"accuracy": 0.5}, {"accuracy": 0.9})}, 0.8),
        ({"best": a_best(2, from_counts=True), "from_counts": ["accuracy"]}, 0.8),
        ({"best": a_best(2, of="Worst"), "from_counts": ["accuracy"]}, 0.7),
        ({"best": a_best(2, from_counts=True)}, None),
        ({"best": a_best(2), "from_counts": ["accuracy"]}, None),
        ({"best": a_best(2), "metrics": {"loss": 1}}, None),
        ({"best": a_best(2), "global_model": None}, None),
        ({}, None),
    ],
)
def test_a_status_of_an_older_version_is_judged_by_totals_of_the_same_kind(status, last_value):
    last = {"global_model": a_model(3), "evaluated_round": 3, "metrics": {"accuracy": 0.8}}
    spread = {"accuracy": a_spread(north=0.7, south=0.9)}
    training = a_training(spec=stop_by("accuracy"), spread=spread, **last | status)
    expected = SECOND.replace(last_value=last_value) if last_value else None
    assert better_round.find_better(training) == expected
