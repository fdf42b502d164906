"""Valid settings get a warning if they may score another model."""

import pytest

from fedoperator.rounds.status.warnings import of_spec
from tests.support.rounds.simulator import a_cluster

BEST = {"result": "Best", "keep": {"metric": "accuracy"}}


def list_warnings(participants, **fields):
    return list(of_spec.KINDS["ScoreSettings"](a_cluster(participants, **fields).training.spec))


@pytest.mark.parametrize("field", ["include", "exclude"])
@pytest.mark.parametrize("result", [BEST, {}])
def test_a_script_is_warned_that_its_best_model_lacks_the_local_layers(field, result):
    north = {"name": "north", "scratch": {"claimName": "north"}}
    exchange = {"size": "1Gi", field: ["head"]}
    warnings = list_warnings([north], evaluation={}, exchange=exchange, **result)
    assert [f"exchange.{field}" in text for text in warnings] == ([True] if result else [])


@pytest.mark.parametrize("evaluation", [None, {"by": "south"}, {"evaluator": {"name": "judge"}}])
def test_a_lower_rank_needs_no_warning_if_its_participant_does_not_evaluate(evaluation):
    members = [{"name": "north", "adapterRank": 2}, {"name": "south"}]
    adapters = {"aggregation": "Product", "rank": 8}
    assert not list_warnings(members, adapters=adapters, pods="Resident", evaluation=evaluation)
