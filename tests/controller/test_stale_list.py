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
from tests.support.controller.stage import NAME, a_training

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


async def finish(stage, reports, job, role, number, participant="", attempt=1):
    """Report that the resident pod of `job` has finished a task, and reconcile."""
    report = HubReport(
        key=AttemptKey(role, number, participant, attempt),
        job_uid=(await stage.jobs())[job]["metadata"]["uid"],
        state=WorkloadState.SUCCEEDED,
        since=datetime.now(UTC),
        result=job_statuses.plausible(role, f"{role} {number}", candidates=1),
    )
    reports.append(report)
    await stage.settle()


async def play_until_round(stage, reports, number):
    """Run a training of one participant. Returns the list of Jobs from before its pod was made."""
    await stage.apply(a_training(["north"], pods="Resident", rounds=5))
    await stage.settle()
    await finish(stage, reports, HUB, Role.PREPARE, 0)
    init = (await stage.jobs())["digits-init-0-north-1"]
    await stage.succeed(init["metadata"]["name"], stage.plausible(init))
    earlier = await AsyncKubeClient(stage.api).list_jobs(stage.namespace, NAME)
    await stage.settle()
    for finished in range(1, number):
        await finish(stage, reports, NORTH, Role.TRAIN, finished, "north")
        await finish(stage, reports, HUB, Role.AGGREGATE, finished)
    assert (await stage.status())["round"] == number
    return earlier


async def look_with(stage, monkeypatch, listed):
    async def jobs(*_):
        return listed

    with monkeypatch.context() as patch:
        patch.setattr(AsyncKubeClient, "list_jobs", jobs)
        await stage.look()


@pytest.mark.parametrize("number", [2, 3])
async def test_a_list_without_a_participants_job_changes_nothing(
    stage, reports, monkeypatch, number
):
    """In round 3 only the hub's report names the task after which the Job is named."""
    earlier = await play_until_round(stage, reports, number)
    stage.restart()
    writes = stage.writes
    with pytest.raises(errors.Conflict, match=NORTH):
        await look_with(stage, monkeypatch, earlier)
    await stage.look()
    assert stage.writes == writes


async def test_a_list_without_the_hubs_job_changes_nothing(stage, reports, monkeypatch):
    await play_until_round(stage, reports, 1)
    stage.restart()
    reports.clear()  # without the hub's Job, the operator cannot connect to the hub
    writes = stage.writes
    with pytest.raises(errors.Conflict, match=HUB):
        await look_with(stage, monkeypatch, [])
    assert stage.writes == writes


async def test_a_list_without_a_hub_that_has_prepared_twice_changes_nothing(
    stage, reports, monkeypatch
):
    """The hub's Job is named after the first attempt, and the record names only the second."""
    await stage.apply(a_training(["north"], pods="Resident"))
    await stage.settle()
    await finish(stage, reports, HUB, Role.PREPARE, 0)
    await stage.edit(participants=[{"name": "north"}, {"name": "south"}])
    await stage.settle()
    await finish(stage, reports, HUB, Role.PREPARE, 0, attempt=2)
    assert (await stage.records())[0]["status"]["prepare"]["attempt"] == 2
    stage.restart()
    reports.clear()
    with pytest.raises(errors.Conflict, match=HUB):
        await look_with(stage, monkeypatch, [])


async def test_a_list_in_which_the_hub_is_not_ready_yet_deletes_nothing(
    stage, reports, monkeypatch
):
    earlier = await play_until_round(stage, reports, 1)
    await stage.ready(HUB)
    stage.restart()
    reports.clear()  # the operator connects only to a hub that is ready
    with pytest.raises(errors.Conflict, match=HUB):
        await look_with(stage, monkeypatch, earlier)
    assert HUB in await stage.jobs()


async def test_a_job_that_is_gone_is_read_once_and_replaced(stage, reports):
    def refuse_jobs(method, path, body):
        if (method, path) == ("POST", stage.path("jobs")):
            raise errors.Refused("the quota is full")

    await play_until_round(stage, reports, 2)
    await stage.delete("jobs", NORTH)
    stage.refuses = refuse_jobs
    await stage.look()
    await stage.look()
    assert stage.tried[f"GET {stage.path('jobs', NORTH)}"] == 1
    stage.refuses = lambda method, path, body: None
    stage.later(minutes=10)
    await stage.settle()
    assert "digits-train-2-north-1" in await stage.jobs()


async def test_a_job_without_the_trainings_label_is_replaced(stage, reports):
    """No list will ever have this Job, so the operator must not wait for a newer list."""
    await play_until_round(stage, reports, 2)
    job = (await stage.jobs())[NORTH]
    del job["metadata"]["labels"][TRAINING_LABEL]
    await stage.api.request("PUT", stage.path("jobs", NORTH), job)
    await stage.look()
    assert "digits-train-2-north-1" in await stage.jobs()
