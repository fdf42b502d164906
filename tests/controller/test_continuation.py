"""The operator waits for the training in `spec.model.from`, and then no longer needs it."""

import pytest

from tests.support.controller import job_statuses
from tests.support.controller.harness import a_training

pytestmark = pytest.mark.apiserver

MODEL = {"round": 2, "path": "first-0/global/2/1/model.safetensors", "digest": f"blake3:{'a' * 64}"}


async def set_status(harness, **status):
    path = harness.path("federatedtrainings", "first")
    stored = await harness.api.request("GET", path)
    await harness.api.request("PUT", f"{path}/status", {**stored, "status": status})


async def find_blocker(harness):
    await harness.settle()
    assert (await harness.reconcile()).wake_at is not None
    status = await harness.status()
    assert (status["phase"], await harness.jobs()) == ("Blocked", {})
    return status["reason"]


async def test_it_waits_for_the_earlier_training_and_then_outlives_it(harness):
    await harness.apply(a_training(model={"from": "first"}))
    assert await find_blocker(harness) == "EarlierTrainingMissing"
    await harness.apply(a_training() | {"metadata": {"name": "first"}})
    assert await find_blocker(harness) == "EarlierTrainingUnfinished"
    await set_status(harness, phase="Failed", globalModel=MODEL)
    assert await find_blocker(harness) == "EarlierTrainingFailed"
    assert "delete this training" in (await harness.status())["message"]  # spec.model is immutable
    await set_status(harness, phase="Succeeded", globalModel=MODEL)
    await harness.settle()
    earlier = (await harness.status())["earlier"]
    assert (earlier["claimName"], earlier["model"]) == ("first-exchange", MODEL)

    await harness.delete("federatedtrainings", "first")
    harness.restart()
    await harness.succeed_all()
    await harness.settle()
    assert job_statuses.task((await harness.jobs())["digits-init-0-1"])["digest"] == MODEL["digest"]
    for _ in range(6):
        await harness.succeed_all()
        await harness.settle()
    assert (await harness.status())["phase"] == "Succeeded"


async def test_the_path_of_a_local_run_names_no_training(harness):
    await harness.apply(a_training(model={"from": "../first"}))
    assert await find_blocker(harness) == "EarlierTrainingMissing"
    assert "only `fedtrain run` takes a path" in (await harness.status())["message"]


async def test_a_round_after_the_name_is_read_from_the_earlier_trainings_record(harness):
    await harness.apply(a_training(rounds=2))
    await harness.settle()
    for _ in range(8):
        await harness.succeed_all()
        await harness.settle()
    assert (await harness.status())["globalModel"]["round"] == 2
    await harness.apply(a_training(model={"from": "digits@1"}) | {"metadata": {"name": "second"}})
    for _ in range(3):
        await harness.reconciler.reconcile((harness.namespace, "second"))
    stored = await harness.api.request("GET", harness.path("federatedtrainings", "second"))
    earlier = stored["status"]["earlier"]
    assert (earlier["name"], earlier["model"]["round"]) == ("digits", 1)
