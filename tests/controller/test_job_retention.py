"""Finished Jobs stay, unless a quota needs their place or the chart limits their time."""

from datetime import timedelta

import pytest

from tests.support.controller.harness import NAME, a_training

pytestmark = pytest.mark.apiserver
JOBS = "count/jobs.batch"


async def count_for_quota(harness, limit):
    """Do the work of the quota controller; the API server itself enforces the quota."""
    path = harness.path("resourcequotas", "jobs")
    quota = await harness.api.request("GET", path)
    status = {"hard": {JOBS: str(limit)}, "used": {JOBS: str(len(await harness.jobs()))}}
    await harness.api.request("PUT", f"{path}/status", quota | {"status": status})


async def test_a_training_finishes_under_a_quota_and_keeps_its_last_failure(harness):
    quota = {"metadata": {"name": "jobs"}, "spec": {"hard": {JOBS: "3"}}}
    await harness.api.request("POST", harness.path("resourcequotas"), quota)
    await harness.apply(a_training())
    failed, has_failed = f"{NAME}-train-1-north-1", False
    for _ in range(20):
        await count_for_quota(harness, 3)
        await harness.settle()
        if (await harness.status())["phase"] == "Succeeded":
            break
        if failed in await harness.jobs() and not has_failed:
            await harness.fail(failed, 75, "ScriptFailed", "it went wrong")
            has_failed = True
        await harness.succeed_all()
        harness.advance_time(minutes=1)
    assert (await harness.status())["phase"] == "Succeeded"
    assert failed in await harness.jobs()
    assert "Refused" not in dict(await harness.events())
    attempts = [p["attempt"] for r in await harness.rounds() for p in r["status"]["participants"]]
    assert attempts == [2, 1, 1, 1]


async def test_a_quota_that_others_fill_blocks_with_its_remedy(harness):
    quota = {"metadata": {"name": "jobs"}, "spec": {"hard": {JOBS: "0"}}}
    await harness.api.request("POST", harness.path("resourcequotas"), quota)
    await count_for_quota(harness, 0)
    await harness.apply(a_training())
    for _ in range(6):
        await harness.settle()
        harness.advance_time(minutes=1)
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "Refused")
    assert "kubectl delete jobs" in status["message"]


@pytest.mark.parametrize("retention", [None, timedelta(hours=2)])
async def test_a_finished_training_keeps_its_jobs_for_as_long_as_the_chart_says(harness, retention):
    harness.job_retention = retention
    harness.restart()
    await harness.apply(a_training(rounds=1))
    await harness.settle()
    while await harness.succeed_all():
        await harness.settle()
    wake_at = (await harness.reconcile()).wake_at
    assert (bool(await harness.jobs()), wake_at is None) == (True, retention is None)
    harness.advance_time(hours=2, seconds=1)
    await harness.settle()
    assert bool(await harness.jobs()) == (retention is None)
    assert (await harness.status())["phase"] == "Succeeded"
