"""Valid settings get a warning if they cannot rank or stop, or would score another model."""

import pytest

from fedoperator.rounds.status.warnings import scores
from tests.support.rounds.simulator import a_cluster

BEST = {"result": "Best", "keep": {"metric": "accuracy"}}
PATIENT = {"stop": {"metric": "accuracy", "patience": 3}}
TARGET = {"stop": {"metric": "accuracy", "target": 0.9}}


def list_warnings(participants, **fields):
    return list(scores.find_warnings(a_cluster(participants, **fields).training.spec))


@pytest.mark.parametrize(
    ("every", "fields", "named"),
    [
        (30, {}, None),
        (30, BEST, "spec.result"),
        (29, BEST, None),
        (99, {"keep": {"metric": "accuracy", "best": 2}}, "spec.keep.best"),
        (30, TARGET, "spec.stop"),
        (29, TARGET, None),
        (8, PATIENT, "spec.stop.patience"),
        (7, PATIENT, None),
        (1, BEST | {"exchange": {"size": "1Gi", "exclude": ["head"]}}, "exchange.exclude"),
        (1, BEST | {"exchange": {"size": "1Gi", "include": ["body"]}}, "exchange.include"),
        (1, {"exchange": {"size": "1Gi", "exclude": ["head"]}}, None),
    ],
)
def test_a_choice_of_models_that_cannot_work_gets_a_warning(every, fields, named):
    north = {"name": "north", "scratch": {"claimName": "north"}}
    warnings = list_warnings([north], rounds=30, evaluation={"every": every}, **fields)
    assert [named in text for text in warnings] == ([True] if named else [])


@pytest.mark.parametrize("evaluation", [None, {"by": "south"}, {"evaluator": {"name": "judge"}}])
def test_a_lower_rank_needs_no_warning_if_its_participant_does_not_evaluate(evaluation):
    members = [{"name": "north", "adapterRank": 2}, {"name": "south"}]
    adapters = {"aggregation": "Product", "rank": 8}
    assert not list_warnings(members, adapters=adapters, pods="Resident", evaluation=evaluation)


@pytest.mark.parametrize("evaluation", [{}, {"baselines": ["Initial"]}])
def test_the_best_model_of_a_continuation_needs_the_baseline_initial(evaluation):
    fields = BEST | {"model": {"from": "earlier"}, "evaluation": evaluation}
    warnings = list_warnings([{"name": "north"}], rounds=3, **fields)
    assert ["Initial" in text for text in warnings] == ([] if evaluation else [True])
