"""The operator runs the baselines as Jobs, and the API server stores their results."""

import pytest

from tests.support.controller.harness import a_training

pytestmark = pytest.mark.apiserver


async def test_the_status_has_the_baselines_of_each_participant(harness):
    await harness.apply(a_training(evaluation={"baselines": ["Initial", "Alone"]}))
    for _ in range(12):
        await harness.settle()
        await harness.succeed_all()
    status = await harness.status()
    assert (status["phase"], status["message"]) == ("Succeeded", "2 rounds published")
    expected = {"initial": 0.9, "alone": 0.7, "together": 0.9}
    north, south = status["baselines"]["participants"]
    for scores in (north, south, status["baselines"]["mean"]):
        assert {name: scores[name]["accuracy"] for name in expected} == expected
    assert "digits-alone-2-north-1" in await harness.jobs()
