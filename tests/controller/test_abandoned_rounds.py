"""A real API server stores an abandoned round, while the operator dies after every write."""

import pytest

from fedoperator.kube import errors
from tests.support.controller.harness import OperatorCrashed, a_training
from tests.support.rounds.simulator import sealed

pytestmark = pytest.mark.apiserver

REFUSING = "digits-open-1-north-1"


@pytest.mark.release
async def test_an_operator_that_dies_after_any_write_abandons_a_round_once(harness):
    training = a_training()
    training["spec"] |= sealed(3, holders=2, quorum={"minimum": 3, "deadline": "1h"})
    training["spec"]["allowAbandonedUntil"] = 1
    await harness.apply(training)
    for _ in range(150):
        harness.crash_after = harness.writes + 1
        try:
            await harness.reconcile()
        except OperatorCrashed, errors.Conflict:
            harness.restart()
            continue
        job = (await harness.jobs()).get(REFUSING)
        if job is not None and not job.get("status", {}).get("conditions"):
            await harness.fail(REFUSING, 64, "SetChanged", "a round is opened once")
        if not await harness.succeed_all() and (await harness.status())["phase"] == "Succeeded":
            break
    status = await harness.status()
    assert (status["phase"], status["progress"]) == ("Succeeded", "1/2")
    assert status["abandonedRounds"] == [1]
    _, abandoned, published = (record["status"] for record in await harness.rounds())
    assert (abandoned["phase"], abandoned["abandoned"]["reason"]) == ("Abandoned", "SetChanged")
    assert published["quorum"] == {"minimum": 3, "deadline": "1h"}
    assert [p["attempt"] for p in published["participants"]] == [1] * 3
