"""A restarted operator keeps resident pods if its list of Jobs is outdated."""

from datetime import UTC, datetime

import pytest

from fedoperator.controller.hub_connections import HubConnections
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources.labels import TRAINING_LABEL
from fedoperator.rounds.observed import AttemptKey, HubReport, WorkloadState
from fedtrain.contract import Role
from tests.support.controller import job_statuses
from tests.support.controller.harness import NAME, a_training

pytestmark = pytest.mark.apiserver

HUB, NORTH = "digits-prepare-0-1", "digits-train-1-north-1"


@pytest.fixture
def reports(monkeypatch):
    """The hub's reports, which the test writes. tests/faults has a real hub."""
    found = []

    async def heard(*_):
        return tuple(found), None

    monkeypatch.setattr(HubConnections, "get_reports", heard)
    return found


async def finish(harness, reports, job, role, number, participant="", attempt=1):
    """Report that the resident pod of `job` has finished a task, and reconcile."""
    report = HubReport(
        key=AttemptKey(role, number, participant, attempt),
        job_uid=(await harness.jobs())[job]["metadata"]["uid"],
        state=WorkloadState.SUCCEEDED,
        since=datetime.now(UTC),
        result=job_statuses.plausible(role, f"{role} {number}", candidates=1),
    )
    reports.append(report)
    await harness.settle()


async def play_until_round(harness, reports, number):
    """Run a training of one participant. Returns the list of Jobs from before its pod was made."""
    await harness.apply(a_training(["north"], pods="Resident", rounds=5))
    await harness.settle()
    await finish(harness, reports, HUB, Role.PREPARE, 0)
    init = (await harness.jobs())["digits-init-0-north-1"]
    await harness.succeed(init["metadata"]["name"], harness.plausible_result(init))
    earlier = await AsyncKubeClient(harness.api).list_jobs(harness.namespace, NAME)
    await harness.settle()
    for finished in range(1, number):
        await finish(harness, reports, NORTH, Role.TRAIN, finished, "north")
        await finish(harness, reports, HUB, Role.AGGREGATE, finished)
    assert (await harness.status())["round"] == number
    return earlier


async def look_with(harness, monkeypatch, listed):
    async def jobs(*_):
        return listed

    with monkeypatch.context() as patch:
        patch.setattr(AsyncKubeClient, "list_jobs", jobs)
        await harness.reconcile()


@pytest.mark.parametrize("number", [2, 3])
async def test_a_list_without_a_participants_job_changes_nothing(
    harness, reports, monkeypatch, number
):
    """In round 3 only the hub's report names the task after which the Job is named."""
    earlier = await play_until_round(harness, reports, number)
    harness.restart()
    writes = harness.writes
    with pytest.raises(errors.Conflict, match=NORTH):
        await look_with(harness, monkeypatch, earlier)
    await harness.reconcile()
    assert harness.writes == writes


async def test_a_list_without_the_hubs_job_changes_nothing(harness, reports, monkeypatch):
    await play_until_round(harness, reports, 1)
    harness.restart()
    reports.clear()  # without the hub's Job, the operator cannot connect to the hub
    writes = harness.writes
    with pytest.raises(errors.Conflict, match=HUB):
        await look_with(harness, monkeypatch, [])
    assert harness.writes == writes


async def test_a_list_without_a_hub_that_has_prepared_twice_changes_nothing(
    harness, reports, monkeypatch
):
    """The hub's Job is named after the first attempt, and the record names only the second."""
    await harness.apply(a_training(["north"], pods="Resident"))
    await harness.settle()
    await finish(harness, reports, HUB, Role.PREPARE, 0)
    await harness.edit(participants=[{"name": "north"}, {"name": "south"}])
    await harness.settle()
    await finish(harness, reports, HUB, Role.PREPARE, 0, attempt=2)
    assert (await harness.rounds())[0]["status"]["prepare"]["attempt"] == 2
    harness.restart()
    reports.clear()
    with pytest.raises(errors.Conflict, match=HUB):
        await look_with(harness, monkeypatch, [])


async def test_a_list_in_which_the_hub_is_not_ready_yet_deletes_nothing(
    harness, reports, monkeypatch
):
    earlier = await play_until_round(harness, reports, 1)
    await harness.mark_ready(HUB)
    harness.restart()
    reports.clear()  # the operator connects only to a hub that is ready
    with pytest.raises(errors.Conflict, match=HUB):
        await look_with(harness, monkeypatch, earlier)
    assert HUB in await harness.jobs()


async def test_a_job_that_is_gone_is_read_once_and_replaced(harness, reports):
    def refuse_jobs(method, path, body):
        if (method, path) == ("POST", harness.path("jobs")):
            raise errors.RequestRejected("the quota is full")

    await play_until_round(harness, reports, 2)
    await harness.delete("jobs", NORTH)
    harness.request_hook = refuse_jobs
    await harness.reconcile()
    await harness.reconcile()
    assert harness.attempted[f"GET {harness.path('jobs', NORTH)}"] == 1
    harness.request_hook = lambda method, path, body: None
    harness.advance_time(minutes=10)
    await harness.settle()
    assert "digits-train-2-north-1" in await harness.jobs()


async def test_a_job_without_the_trainings_label_is_replaced(harness, reports):
    """No list will ever have this Job, so the operator must not wait for a newer list."""
    await play_until_round(harness, reports, 2)
    job = (await harness.jobs())[NORTH]
    del job["metadata"]["labels"][TRAINING_LABEL]
    await harness.api.request("PUT", harness.path("jobs", NORTH), job)
    await harness.reconcile()
    assert "digits-train-2-north-1" in await harness.jobs()
