"""Whatever is said about a model belongs to that model's own round."""

import pytest

from fedoperator.api.score_status import Coverage
from fedoperator.verdicts import result
from tests.support.reports import BEGIN, a_round, a_training, accepted, failed
from tests.support.verdicts import a_best, a_model, a_result, a_spread, reported, stop_by

BEST = {"result": "Best", "keep": {"metric": "accuracy"}}
EVALUATED = {"evaluated_round": 2, "metrics": {"accuracy": 0.2}}


@pytest.mark.parametrize(
    ("spec", "chosen", "number", "chosen_by", "warns"),
    [
        ({}, None, 3, None, False),
        (BEST, a_result(1), 1, "accuracy", False),
        (BEST, None, 3, None, True),
        ({}, a_result(1), 1, None, False),  # the spec has just been edited
    ],
)
def test_the_result_is_the_last_model_unless_one_was_chosen(spec, chosen, number, chosen_by, warns):
    training = a_training(spec=spec, result=chosen, global_model=a_model(3))
    found = result.find_result(training)
    assert (found.round, found.model, found.chosen_by) == (number, a_model(number), chosen_by)
    assert bool(result.describe_unranked(training)) == warns


def test_the_fallback_names_the_metric_that_no_round_has():
    assert "a score for accuracy, so" in result.describe_unranked(a_training(spec=BEST))


@pytest.mark.parametrize(
    ("phase", "chosen", "expected"),
    [("Succeeded", None, True), ("Failed", a_result(1), True), ("Failed", None, False)],
)
def test_a_training_has_a_result_once_it_succeeds_or_chooses_one(phase, chosen, expected):
    assert result.has_result(a_training(phase=phase, result=chosen)) is expected


@pytest.mark.parametrize(
    ("status", "number"),
    [
        (EVALUATED | {"phase": "Training"}, 2),
        (EVALUATED | {"phase": "Failed"}, 2),
        (EVALUATED | {"phase": "Succeeded"}, 3),
        (EVALUATED | {"phase": "Exporting", "output": {"startedAt": BEGIN}}, 3),
        (EVALUATED | {"result": a_result(1, metrics={"accuracy": 0.9})}, 1),
        (EVALUATED | {"global_model": None}, 2),
        ({}, 3),
        ({"global_model": None}, None),
    ],
)
def test_earlier_scores_lead_until_the_result_is_scored_or_delivered(status, number):
    found = result.find_headline(a_training(**{"global_model": a_model(3)} | status))
    assert (found and found.round) == number


@pytest.mark.parametrize(
    ("number", "metrics", "from_counts", "missing"),
    [
        (1, {"accuracy": 0.1}, ["accuracy"], "west (Late)"),
        (2, {"accuracy": 0.2}, [], ""),
        (3, {"accuracy": 0.3}, [], ""),
        (4, {"accuracy": 0.4, "loss": 4}, ["accuracy"], ""),
        (5, {}, [], ""),  # the worst evaluator's value is not a total
        (6, {}, [], ""),
    ],
)
def test_a_models_totals_are_found_wherever_they_are_left(number, metrics, from_counts, missing):
    chosen = a_result(1, metrics={"accuracy": 0.1}, from_counts=["accuracy"])
    training = a_training(
        result=chosen.replace(missing_evaluators="west (Late)"),
        **EVALUATED,
        best=a_best(4, 4, "loss", mode="Min"),
        kept=[a_best(4, 0.4, from_counts=True), a_best(5, 0.5, of="Worst")],
    )
    found = result.find_scores(
        training, number, [a_round(3, metrics={"accuracy": 0.3}), a_round(4)]
    )
    assert (found.metrics, found.from_counts) == (metrics, from_counts)
    assert found.missing_evaluators == missing


@pytest.mark.parametrize(
    ("stored_round", "tasks", "missing"),
    [
        (2, [reported("north"), failed("south")], "north (Late)"),
        (1, [reported("north"), failed("south")], "south (ScriptFailed)"),
        (1, [reported("north"), {"name": "south", "state": "Running"}], ""),
        (1, [], ""),
    ],
)
def test_coverage_comes_from_the_status_or_a_finished_evaluation(stored_round, tasks, missing):
    stored = Coverage(round=stored_round, missing=1, reasons={"north": "Late"})
    training = a_training("north", "south", spec={"evaluation": {}}, coverage=[stored])
    found = result.find_scores(training, 2, [a_round(2, evaluation=tasks)])
    assert (found.missing_evaluators, bool(found.coverage)) == (missing, bool(missing))


@pytest.mark.parametrize(
    ("since", "number", "contributors", "absent"),
    [
        (1, 0, "", ""),
        (1, 1, "north", "south west"),
        (1, 3, "north", "south west"),
        (1, 4, "north south", "west"),
        (3, 3, "north", "south west"),
        # The status does not reach back this far, and an older version's round 2 does not tell.
        (3, 1, "north", "south west"),
        (3, 2, "", ""),
    ],
)
def test_a_participant_is_in_every_model_from_its_first_update(since, number, contributors, absent):
    first = {"since": since, "usual": since, "others": {"south": 4, "west": 0}}
    rounds = [a_round(n, accepted("north"), failed("south")) for n in (1, 2)]
    found = result.find_scores(a_training(first_updates=first), number, rounds)
    assert (found.contributors, found.absent) == (contributors.split(), absent.split())


@pytest.mark.parametrize(
    ("by", "spread", "expected"),
    [
        ("north", a_spread(north=1), True),
        ("north", a_spread(north=1, south=2), False),
        ("Participants", a_spread(north=1), False),
    ],
)
def test_a_sole_evaluator_is_alone_in_both_the_spec_and_the_scores(by, spread, expected):
    training = a_training(spec={"evaluation": {"by": by}}, spread={"accuracy": spread}, **EVALUATED)
    assert result.find_scores(training, 2).has_one_evaluator is expected


@pytest.mark.parametrize(("number", "truncated", "uncompared"), [(2, ["west"], 1), (3, [], None)])
def test_a_model_without_scores_inherits_no_caveats(number, truncated, uncompared):
    stored = Coverage(round=2, truncated=["west"])
    training = a_training(**EVALUATED, coverage=[stored], best=a_best(2, uncompared_round=1))
    found = result.find_scores(training, number)
    assert (found.truncated, found.uncompared_round) == (truncated, uncompared)


@pytest.mark.parametrize(
    ("kept", "best", "number"),
    [
        ([a_best(1), a_best(2)], a_best(3), 1),
        ([a_best(1, metric="loss", mode="Min")], None, 1),
        ([a_best(1, mode="Min"), a_best(2)], a_best(3), 3),
        ([], a_best(3, mode="Min"), None),
        ([], None, None),
    ],
)
def test_the_best_is_that_of_keep_or_else_of_stop_unless_ranked_backwards(kept, best, number):
    found = result.find_best(a_training(kept=kept, best=best))
    assert (found and found.round) == number


@pytest.mark.parametrize(
    ("spec", "best", "protected"),
    [
        (stop_by("accuracy"), a_best(3), [1, 2, 3]),
        (stop_by("accuracy"), a_best(2), [1, 2]),
        (stop_by("accuracy"), None, [1, 2]),
        (stop_by("accuracy", patience=None, target=1), a_best(3), [1, 2]),
    ],
)
def test_patience_protects_its_best_model_besides_those_of_keep(spec, best, protected):
    training = a_training(spec=spec, best=best, kept=[a_best(1), a_best(2)])
    assert [one.round for one in result.list_protected(training)] == protected


def test_the_totals_alone_claim_no_sole_evaluator():
    assert not result.read_metrics(a_training(**EVALUATED).status, 2, None).has_one_evaluator
