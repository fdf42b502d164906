"""Trainings continue although policies and webhooks refuse requests, and users change objects."""

import contextlib
from collections import Counter

import pytest

from fedoperator.controller.commit import MAX_CONCURRENT_REQUESTS, MAX_REJECTIONS
from fedoperator.controller.job_observer import MAX_EVENT_LOOKUPS
from fedoperator.kube import errors, rest
from tests.support.controller import job_statuses
from tests.support.controller.harness import NAME, a_training, with_sites

pytestmark = pytest.mark.apiserver


async def test_a_policy_that_refuses_deletions_holds_up_no_round(harness):
    def refuses(method, path, body):
        if method == "DELETE":
            raise errors.RequestRejected("policy 'audit' denied request: nothing is deleted here")

    harness.request_hook = refuses
    await harness.apply(a_training(rounds=5, history=2))
    for _ in range(20):
        await harness.settle()
        await harness.succeed_all()
    assert (await harness.status())["phase"] == "Succeeded"
    said = [message for reason, message in await harness.events() if reason == "Refused"]
    assert (
        "'digits-init-0-north-1' is no longer needed but cannot be deleted: policy 'audit'"
        in said[0]
    )
    of_jobs = [
        count for what, count in harness.attempted.items() if "DELETE" in what and "/jobs/" in what
    ]
    assert set(of_jobs) == {1}, "a refused deletion is not tried at every look"


@pytest.mark.parametrize(
    ("code", "said"),
    [
        (500, 'Internal error occurred: failed calling webhook "jobs.example.com": no endpoints'),
        (500, 'admission webhook "jobs.example.com" denied the request: no team label'),
        (429, 'admission webhook "jobs.example.com" denied the request: ask later'),
        (500, "Internal error occurred: failed to allocate a serviceIP: range is full"),
        (500, "etcdserver: request is too large"),
        (404, 'admission webhook "jobs.example.com" denied the request: no such team'),
    ],
)
async def test_a_refused_job_is_reported_for_any_code_and_does_not_stop_others(harness, code, said):
    def refuses(method, path, body):
        if method == "POST" and "-train-1-north-" in body["metadata"]["name"]:
            raise rest.classify_error(code, {"message": said}, "POST jobs")

    harness.request_hook = refuses
    await harness.apply(a_training())
    for _ in range(2):
        await harness.settle()
        await harness.succeed_all()
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "Refused")
    assert said in status["message"]
    for remedy in ("suspend the training", "spec.trainer.resources", "trainingPods"):
        assert (remedy in status["message"]) == ("denied" in said)
    assert "digits-train-1-south-1" in await harness.jobs()


@pytest.mark.release
@pytest.mark.parametrize("history", [pytest.param(9, marks=pytest.mark.release), 2])
async def test_a_status_wiped_by_hand_comes_back_from_the_records(harness, history):
    await harness.apply(a_training(rounds=6, history=history))
    while (await harness.status()).get("round", 0) < 4:
        await harness.settle()
        await harness.succeed_all()
    before, path = await harness.status(), harness.path("federatedtrainings", NAME, "status")
    await harness.api.request("PUT", path, {**await harness.training(), "status": {}})
    await harness.settle()
    after = await harness.status()
    assert (after["round"], after["globalModel"]) == (before["round"], before["globalModel"])
    for _ in range(8):
        await harness.succeed_all()
        await harness.settle()
    assert (await harness.status())["phase"] == "Succeeded"


async def test_a_sidecar_that_keeps_a_pod_from_ending_is_named(harness):
    """The sidecar is a normal container, as service meshes injected it before Kubernetes 1.29."""
    await harness.apply(a_training())
    await harness.settle()
    name = "digits-prepare-0-1"
    await harness.mark_ready(name)
    await harness.settle()
    made = await harness._create_pod(name)
    status = job_statuses.told(
        made, "Running", {"terminated": {"exitCode": 0, "finishedAt": job_statuses.time()}}
    )
    proxy = {"name": "istio-proxy", "image": "proxy:1", "state": {"running": {}}}
    status["containerStatuses"].insert(0, proxy)
    await harness._write_pod_status(made, status)
    await harness._job_status(name, {"active": 1, "ready": 0})
    for _ in range(2):
        asked = await harness.reconcile()
        assert asked.wake_at is not None, "no event will report it"
        harness.clock_offset += asked.wake_at - harness.clock()
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "SidecarRuns")
    assert "'istio-proxy'" in status["message"]


async def test_more_pods_than_are_asked_about_wait_for_the_same(harness):
    """A round with many participants must not seem to progress while a quota admits no pod."""
    many = MAX_EVENT_LOOKUPS + 10
    await harness.apply(a_training([f"site-{n}" for n in range(many)], quorum={"minimum": 5}))
    for _ in range(2):
        await harness.settle()
        await harness.succeed_all()
    await harness.settle()
    for name, job in (await harness.jobs()).items():
        pod = f'pods "{name}-0-x7k2p" is forbidden: exceeded quota: team'
        await harness.warn(job, "FailedCreate", f"Error creating: {pod}")
    harness.advance_time(minutes=1)
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "FailedCreate")
    assert status["message"].endswith("exceeded quota: team")


async def test_a_warning_does_not_displace_the_events_of_the_same_moment(harness):
    posted = []

    def refuses(method, path, body):
        if method == "POST" and path.endswith("/events"):
            posted.append(body["reason"])
        if method == "DELETE":
            raise errors.RequestRejected("policy 'audit' denied request")

    harness.request_hook = refuses
    await harness.apply(a_training(rounds=3))
    for _ in range(8):
        await harness.settle()
        await harness.succeed_all()
    assert {"Refused", "RoundStarted"} <= set(posted)
    assert [reason for reason, _ in await harness.events()] == posted


async def test_a_round_continues_where_events_cannot_be_read(harness):
    """A cluster may store events in an etcd of their own, which can fail; the operator reads events
    only to explain why a Job waits.
    """

    asked = []

    def refuses(method, path, body):
        if path.endswith("/events"):
            asked.append(method)
            raise errors.Unavailable("GET events: 500 etcdserver: request timed out")

    await harness.apply(a_training(["north", "south", "west"]))
    for _ in range(2):
        await harness.settle()
        await harness.succeed_all()
    await harness.settle()
    harness.request_hook = refuses
    harness.advance_time(minutes=1)
    await harness.succeed("digits-train-1-south-1", {"digest": job_statuses.digest("south")})
    await harness.settle()
    looks = asked.count("GET")
    participants = (await harness.rounds())[1]["status"]["participants"]
    assert [p["state"] for p in participants] == ["Invited", "Reported", "Invited"]
    await harness.reconcile()
    assert asked.count("GET") == looks + 1, "only once in a look, as each may take as long"


@pytest.mark.parametrize("times", [1, 2])
async def test_a_conflict_at_a_quota_delays_only_its_own_job(harness, times):
    """If several API servers count objects against a quota at once, the creation of an object can
    fail with a conflict.
    """
    tried = Counter()

    def refuses(method, path, body):
        if method == "POST" and "-train-1-" in body["metadata"]["name"]:
            tried[body["metadata"]["name"]] += 1
            if tried[body["metadata"]["name"]] <= times:
                said = 'Operation cannot be fulfilled on resourcequotas "team": it has changed'
                raise rest.classify_error(409, {"reason": "Conflict", "message": said}, "POST jobs")

    await harness.apply(a_training([f"site-{n}" for n in range(20)]))
    await harness.settle()
    await harness.succeed_all()
    await harness.settle()
    harness.request_hook = refuses
    await harness.succeed_all()
    for _ in range(4):
        await harness.reconcile()
        harness.advance_time(seconds=2)
    assert len([name for name in await harness.jobs() if "-train-1-" in name]) == 20


async def test_only_the_status_of_a_long_finished_training_is_kept_in_memory(harness):
    """The FederatedRounds of finished trainings would fill the operator's memory within weeks, and
    again after every restart.
    """
    await harness.apply(a_training(rounds=1))
    for _ in range(5):
        await harness.settle()
        await harness.succeed_all()
    assert "fedtrain_participant_samples{" in harness.telemetry.render().decode()
    harness.advance_time(hours=2)
    await harness.settle()
    left = harness.telemetry.render().decode()
    assert "fedtrain_participant_samples{" not in left
    assert 'phase="Succeeded",training="digits"} 1.0' in left
    (known,) = harness.reconciler._caches.values()
    assert known.rounds == ()


@pytest.mark.parametrize("plural", ["jobs", "pods", "federatedrounds"])
async def test_a_missing_permission_to_read_is_reported_in_the_status(harness, plural):
    """Users see the training's status; only the operator's administrator sees its readiness."""

    def refuses(method, path, body):
        if method == "GET" and path.endswith(f"/{plural}"):
            raise errors.RequestRejected(
                f"{plural} is forbidden: User cannot list resource {plural!r}"
            )

    await harness.apply(a_training())
    harness.request_hook = refuses
    for _ in range(3):
        with contextlib.suppress(errors.RequestRejected):
            await harness.reconcile()
        harness.advance_time(minutes=1)
    harness.request_hook = lambda *request: None
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "Refused")
    assert f"cannot list resource '{plural}'" in status["message"]
    await harness.settle()
    assert (await harness.status())["phase"] == "Pending"


@pytest.mark.release
async def test_a_status_wiped_by_hand_still_knows_the_best_model_and_how_long_ago_it_was(harness):
    measured = {"metric": "accuracy", "mode": "Max"}
    await harness.apply(
        a_training(
            rounds=9,
            stop={**measured, "patience": 8},
            keep={"best": 1, "last": 2},
            evaluation={"by": "Participants"},
        )
    )
    while (await harness.status()).get("round", 0) < 5:
        await harness.settle()
        for name, job in (await harness.jobs()).items():
            if job.get("status", {}).get("conditions"):
                continue
            result = harness.plausible_result(job)
            if "-evaluate-" in name:
                result["metrics"] = {"accuracy": 0.9 if "-evaluate-1-" in name else 0.5}
            await harness.succeed(name, result)
    await harness.settle()
    before, path = await harness.status(), harness.path("federatedtrainings", NAME, "status")
    assert (before["kept"][0]["round"], before["sinceBest"]) == (1, 3)
    await harness.api.request("PUT", path, {**await harness.training(), "status": {}})
    await harness.settle()
    after = await harness.status()
    unknown = ("startedAt", "conditions", "activity")
    assert {k: after[k] for k in after if k not in unknown} == {
        k: before[k] for k in before if k not in unknown
    }
    # The expected end is estimated anew, from the time of the write.
    assert after["activity"].keys() == before["activity"].keys()
    assert after["activity"]["summary"] == before["activity"]["summary"]


async def test_a_reconcile_tries_only_some_deletions_if_all_are_refused(harness):
    """A webhook that does not answer delays each deletion by its whole timeout, and a reconcile has
    a time limit."""

    def refuses(method, path, body):
        if method == "DELETE":
            raise errors.RequestRejected(
                'failed calling webhook "jobs.example.com": deadline exceeded'
            )

    def tried():
        return sum(count for what, count in harness.attempted.items() if what.startswith("DELETE"))

    harness.request_hook = refuses
    await harness.apply(a_training([f"site-{number}" for number in range(30)]))
    for _ in range(2):
        await harness.settle()
        await harness.succeed_all()
    await harness.settle()
    await harness.edit(suspend=True)
    asked = await harness.reconcile()
    assert 0 < tried() <= MAX_REJECTIONS + MAX_CONCURRENT_REQUESTS
    assert asked.wake_at <= harness.clock(), "the next look follows at once for the others"
    await harness.settle()
    assert tried() == 30


async def test_a_401_right_after_the_servers_start_is_not_a_refusal(harness):
    """Right after its start, an API server answers 401 to accounts that it accepts later."""
    answers = iter([401])

    def refuses(method, path, body):
        if method == "DELETE" and (code := next(answers, None)):
            raise rest.classify_error(code, {"message": "Unauthorized"}, f"{method} {path}")

    await harness.apply(a_training())
    await harness.settle()
    harness.request_hook = refuses
    await harness.edit(suspend=True)
    with pytest.raises(errors.Unavailable):
        await harness.reconcile()
    await harness.settle()
    assert await harness.jobs() == {}


async def test_a_claim_that_is_being_deleted_is_made_again_once_it_is_gone(harness):
    """If a user deletes a training and creates it again, the old pods may still delay the deletion
    of the old PersistentVolumeClaim.
    """
    claim = {
        "metadata": {"name": "digits-exchange", "labels": {"fedtrain.dev/training": NAME}},
        "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
    }
    await harness.api.request("POST", harness.path("persistentvolumeclaims"), claim)
    await harness.delete("persistentvolumeclaims", "digits-exchange")
    await harness.apply(a_training())
    await harness.settle()
    assert await harness.jobs() == {}
    assert "'digits-exchange' is being deleted" in (await harness.status())["message"]
    path = harness.path("persistentvolumeclaims", "digits-exchange")
    leaving = await harness.api.request("GET", path)
    leaving["metadata"]["finalizers"] = []  # the test has no controller that removes finalizers
    await harness.api.request("PUT", path, leaving)
    harness.advance_time(minutes=1)
    await harness.settle()
    assert "deletionTimestamp" not in (await harness.api.request("GET", path))["metadata"]
    assert list(await harness.jobs()) == ["digits-prepare-0-1"]


def refuse_sites(method, path, body):
    if method == "GET" and "/federatedsites" in path:
        raise errors.RequestRejected("federatedsites.fedtrain.dev is forbidden")


PRIVATE = {"privacy": {"budget": {"epsilon": 3, "delta": 1e-5}}}


async def test_a_private_training_does_not_start_until_it_may_wait_for_its_sites(harness):
    allow, harness.request_hook = harness.request_hook, refuse_sites
    await harness.apply(with_sites("north", "south", **PRIVATE))
    await harness.check_held("list federatedsites")
    harness.request_hook = allow
    await harness.settle()
    assert (await harness.status())["phase"] == "Pending"


async def test_a_private_training_of_an_earlier_release_waits_for_that_right_too(harness):
    await harness.apply(with_sites("north", "south", **PRIVATE))
    await harness.settle()
    path = harness.path("federatedtrainings", "digits", "status")
    await harness.api.request("PATCH", path, {"status": {"startedWith": None}})
    allow, harness.request_hook = harness.request_hook, refuse_sites
    await harness.succeed_all()
    with pytest.raises(errors.RequestRejected):
        await harness.reconcile()
    status = await harness.status()
    assert (status["phase"], status["reason"], status["round"]) == ("Blocked", "Refused", 0)
    assert "list federatedsites" in status["message"]
    harness.request_hook = allow
    await harness.settle()
    assert (await harness.status())["reason"] != "Refused"
