"""Tests that the operator keeps the changes that Kueue makes to its Jobs, on a real API server.

tests/e2e/test_kueue.py checks this simulation against a real Kueue.
"""

import pytest

from fedoperator.api.pod_defaults import PodDefaults
from tests.support.controller.harness import ControllerHarness, a_training, with_sites

pytestmark = pytest.mark.apiserver

QUEUED = {"scheduling": {"queueName": "team-a"}}
FLAVOR = {"cloud.example.com/pool": "h200"}
TOLERATION = {"key": "gpu", "operator": "Exists", "effect": "NoSchedule"}


async def admits(harness: ControllerHarness, name: str) -> None:
    """Admit a Job as Kueue does: set the flavor's node selector and tolerations, then resume the
    Job."""
    job = (await harness.jobs())[name]
    pod = job["spec"]["template"]["spec"]
    pod["nodeSelector"] = {**pod.get("nodeSelector", {}), **FLAVOR}
    pod["tolerations"] = [*pod.get("tolerations", []), TOLERATION]
    job["spec"]["suspend"] = False
    await harness.api.request("PUT", harness.path("jobs", name), job)


async def evicts(harness: ControllerHarness, name: str) -> None:
    """Evict a Job as Kueue does: suspend the Job, and remove the flavor's node selector and
    tolerations. Write the suspended Job's status as the Job controller does.
    """
    job = (await harness.jobs())[name]
    job["spec"]["suspend"] = True
    await harness.api.request("PUT", harness.path("jobs", name), job)
    job = (await harness.jobs())[name]
    condition = {"type": "Suspended", "status": "True", "reason": "JobSuspended"}
    job["status"] = {"ready": 0, "active": 0, "conditions": [condition]}
    await harness.api.request("PUT", harness.path("jobs", name, "status"), job)
    job = (await harness.jobs())[name]
    assert "startTime" not in job["status"]
    del job["spec"]["template"]["spec"]["nodeSelector"]
    del job["spec"]["template"]["spec"]["tolerations"]
    await harness.api.request("PUT", harness.path("jobs", name), job)


async def unfinished(harness: ControllerHarness) -> list[str]:
    jobs = await harness.jobs()
    over = {"SuccessCriteriaMet", "Complete", "FailureTarget", "Failed"}
    return [
        name
        for name, job in jobs.items()
        if not any(c["type"] in over for c in job.get("status", {}).get("conditions", []))
    ]


async def participant(harness: ControllerHarness, name: str) -> dict:
    status = (await harness.rounds())[-1]["status"]
    return next(p for p in status["participants"] if p["name"] == name)


async def in_training(harness: ControllerHarness) -> dict[str, str]:
    """The Job of each participant in round 1; all earlier Jobs were admitted and have succeeded."""
    await harness.apply(a_training(**QUEUED, rounds=1, retries=0))
    for _ in range(10):
        await harness.settle()
        jobs = await harness.jobs()
        train = {
            job["metadata"]["labels"]["fedtrain.dev/participant"]: name
            for name, job in jobs.items()
            if job["metadata"]["labels"]["fedtrain.dev/role"] == "train"
        }
        if train:
            return train
        for name in await unfinished(harness):
            assert jobs[name]["spec"]["suspend"] is True
            await admits(harness, name)
            await harness.succeed(name, harness.plausible_result(jobs[name]))
    raise AssertionError("no participant was ever invited")


async def test_the_status_of_a_queued_training_says_that_it_is_queued(harness):
    await harness.apply(a_training(**QUEUED))
    await harness.settle()
    await harness.settle()
    (job,) = (await harness.jobs()).values()
    assert job["spec"]["suspend"] is True
    assert job["metadata"]["labels"]["kueue.x-k8s.io/queue-name"] == "team-a"
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Pending", "Queued")
    assert "'team-a'" in status["message"]

    harness.advance_time(minutes=1)
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "Inadmissible")
    assert "has no Kueue" in status["message"]


async def test_kueues_labels_are_pinned_and_reach_only_local_jobs(harness):
    harness.defaults = PodDefaults(copied_labels=["team"])
    harness.restart()
    kueue = {"kueue.x-k8s.io/queue-name": "team-a", "kueue.x-k8s.io/priority-class": "low"}
    training = with_sites("south", others=["north"], scheduling={"queueName": "named"})
    training["spec"]["participants"].reverse()
    others = {"kueue.x-k8s.io/prebuilt-workload-name": "x", "app": "x"}
    training["metadata"]["labels"] = {**kueue, **others, "team": "radiology"}
    await harness.apply(training)
    await harness.settle()
    stored = await harness.training()
    stored["metadata"]["labels"] = {}
    await harness.api.request("PUT", harness.path("federatedtrainings", "digits"), stored)
    for _ in range(2):
        (name,) = await unfinished(harness)
        await admits(harness, name)
        await harness.succeed_all()
        await harness.settle()

    def select(metadata: dict) -> dict:
        labels = metadata.get("labels", {})
        return {key: labels[key] for key in labels.keys() & training["metadata"]["labels"].keys()}

    local, remote = [
        (await harness.jobs())[f"digits-train-1-{name}-1"] for name in ("north", "south")
    ]
    named = {"kueue.x-k8s.io/queue-name": "named", "team": "radiology"}
    assert select(local["metadata"]) == kueue | named
    assert select(local["spec"]["template"]["metadata"]) == {"team": "radiology"}
    assert (select(remote["metadata"]), remote["spec"]["suspend"]) == ({"team": "radiology"}, False)
    # A LocalQueue named default still captures an offer, and charges its requests for each pod.
    assert remote["spec"]["parallelism"] == 0


async def test_a_label_on_a_training_that_has_started_changes_nothing(harness):
    await harness.apply(a_training())
    await harness.settle()
    stored = await harness.training()
    stored["metadata"]["labels"] = {"kueue.x-k8s.io/queue-name": "team-a"}
    await harness.api.request("PUT", harness.path("federatedtrainings", "digits"), stored)
    await harness.succeed_all()
    await harness.settle()
    assert [job["spec"]["suspend"] for job in (await harness.jobs()).values()] == [False, False]


async def test_changes_by_a_queue_stay_and_an_eviction_costs_no_retry(harness):
    north = (await in_training(harness))["north"]
    await harness.settle()
    assert (await participant(harness, "north"))["reason"] == "Queued"

    await admits(harness, north)
    await harness.mark_ready(north)
    await harness.settle()
    running = await participant(harness, "north")
    assert running["state"] == "Running"

    await evicts(harness, north)
    harness.advance_time(hours=3)
    await harness.settle()
    waiting = await participant(harness, "north")
    assert (waiting["state"], waiting["reason"]) == ("Invited", "Queued")
    assert waiting.get("failures", 0) == 0
    assert "startedAt" not in waiting

    await admits(harness, north)
    await harness.mark_ready(north)
    await harness.settle()
    again = await participant(harness, "north")
    assert (again["state"], again["attempt"]) == ("Running", running["attempt"])
    assert again["startedAt"] > running["startedAt"]
    job = (await harness.jobs())[north]
    assert job["spec"]["suspend"] is False
    assert job["spec"]["template"]["spec"]["nodeSelector"] == FLAVOR
    assert job["spec"]["template"]["spec"]["tolerations"] == [TOLERATION]


async def test_a_whole_training_goes_through_a_queue(harness):
    await in_training(harness)
    for _ in range(10):
        if (await harness.status()).get("phase") == "Succeeded":
            break
        for name in await unfinished(harness):
            job = (await harness.jobs())[name]
            assert job["spec"]["suspend"] is True, "nothing runs before it is admitted"
            await admits(harness, name)
            await harness.succeed(name, harness.plausible_result(job))
        await harness.settle()
    assert (await harness.status())["phase"] == "Succeeded"
    assert not any(
        verb.startswith(("PUT", "PATCH")) and "/jobs" in verb for verb in harness.requests
    )


async def test_a_job_that_somebody_suspended_by_hand_waits(harness):
    await harness.apply(a_training())
    await harness.settle()
    (name,) = await harness.jobs()
    job = (await harness.jobs())[name]
    job["spec"]["suspend"] = True
    await harness.api.request("PUT", harness.path("jobs", name), job)
    await harness.settle()
    assert (await harness.status())["reason"] == "JobSuspended"
    assert (await harness.jobs())[name]["spec"]["suspend"] is True


async def test_a_deactivated_workload_is_not_said_to_wait_in_the_queue(harness):
    jobs = await in_training(harness)
    for name, cause in (("north", "The workload is deactivated"), ("south", "Preempted")):
        await harness.warn((await harness.jobs())[jobs[name]], "Stopped", cause)
    harness.advance_time(minutes=1)
    await harness.settle()
    north, south = [await participant(harness, name) for name in ("north", "south")]
    assert (north["reason"], south["reason"]) == ("JobSuspended", "Queued")
    assert "Preempted" in south["message"]
    assert (await harness.status())["phase"] == "Blocked"

    await harness.delete("jobs", jobs["north"])  # as the message advises
    await harness.settle()
    assert (await participant(harness, "north"))["reason"] == "Queued"
