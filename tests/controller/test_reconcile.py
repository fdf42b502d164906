"""Reconciles trainings on a real API server; the tests act as user, Job controller and kubelet."""

import pytest

from fedoperator.controller import create_backoff
from fedoperator.hub_client import HubClient
from fedoperator.kube import errors
from tests.support.controller.harness import NAME, OperatorCrashed, a_training

pytestmark = [pytest.mark.apiserver, pytest.mark.smoke]


async def test_the_first_reconcile_creates_round_status_claim_and_prepare_job(harness):
    training = await harness.apply(a_training())
    await harness.reconcile()
    (record,) = await harness.rounds()
    (job,) = (await harness.jobs()).values()
    owner = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedTraining",
        "name": NAME,
        "uid": training["metadata"]["uid"],
        "controller": True,
    }
    assert record["metadata"]["ownerReferences"] == [owner]
    assert job["metadata"]["ownerReferences"] == [owner]
    assert job["metadata"]["name"] == "digits-prepare-0-1"
    assert record["status"]["phase"] == "Preparing"
    assert (await harness.status())["phase"] == "Pending"
    claim = await harness.api.request(
        "GET", harness.path("persistentvolumeclaims", "digits-exchange")
    )
    assert "ownerReferences" not in claim["metadata"]


async def test_an_idle_operator_writes_nothing(harness):
    await harness.apply(a_training())
    await harness.settle()
    before = (await harness.training())["metadata"]["resourceVersion"]
    writes = harness.writes
    for seconds in (1, 29, 31, 3600):
        harness.advance_time(seconds=seconds)
        await harness.reconcile()
    harness.restart()
    await harness.reconcile()
    assert harness.writes == writes
    assert (await harness.training())["metadata"]["resourceVersion"] == before


async def test_a_whole_training_runs_to_its_end(harness):
    await harness.apply(a_training(evaluation={"by": "north"}))
    await harness.settle()
    for _ in range(12):
        await harness.succeed_all()
        await harness.settle()
    status = await harness.status()
    assert status["phase"] == "Succeeded", status
    assert status["globalModel"]["round"] == 2
    assert status["metrics"] == {"accuracy": 0.9}
    assert [r["status"]["phase"] for r in await harness.rounds()] == ["Published"] * 3
    assert [p["weight"] for p in (await harness.rounds())[2]["status"]["participants"]] == [0.5] * 2
    told = {reason for reason, _ in await harness.events()}
    assert {"RoundStarted", "RoundPublished", "Evaluated", "Succeeded"} <= told
    text = harness.telemetry.render().decode()
    assert 'fedtrain_global_metric{metric="accuracy"' in text
    assert "fedtrain_participant_samples" in text


async def _to_the_end(harness, rounds):
    for _ in range(2 * rounds + 5):
        await harness.settle()
        await harness.succeed_all()
    assert (await harness.status())["phase"] == "Succeeded"


async def _rounds_kept(harness):
    return [r["spec"]["round"] for r in await harness.rounds()]


@pytest.mark.release
async def test_the_records_beyond_the_history_go_as_rounds_begin(harness):
    await harness.apply(a_training(rounds=5, history=3))
    await _to_the_end(harness, 5)
    assert await _rounds_kept(harness) == [3, 4, 5]


@pytest.mark.release
async def test_a_shortened_history_deletes_all_records_beyond_it(harness):
    await harness.apply(a_training(rounds=6, history=9))
    while (await harness.status()).get("round", 0) < 5:
        await harness.settle()
        await harness.succeed_all()
    assert await _rounds_kept(harness) == [0, 1, 2, 3, 4, 5]
    await harness.edit(history=2)
    await _to_the_end(harness, 2)
    assert await _rounds_kept(harness) == [5, 6]


async def test_after_a_restart_records_are_asked_for_once_and_left_ones_go(harness):
    await harness.apply(a_training(rounds=3, history=2))
    await _to_the_end(harness, 3)
    left = {**(await harness.rounds())[0], "status": {}}
    left["metadata"] = {**left["metadata"], "name": "digits-00001", "resourceVersion": ""}
    left["spec"] = {**left["spec"], "round": 1}
    await harness.api.request("POST", harness.path("federatedrounds"), left)
    await harness.settle()
    assert await _rounds_kept(harness) == [1, 2, 3], (
        "the operator remembers that it has deleted them"
    )
    harness.restart()
    await harness.settle()
    assert await _rounds_kept(harness) == [2, 3]
    asked = harness.requests[f"GET {harness.path('federatedrounds')}"]
    await harness.settle()
    assert harness.requests[f"GET {harness.path('federatedrounds')}"] == asked


@pytest.mark.release
async def test_an_old_record_with_another_owner_is_not_deleted(harness):
    await harness.apply(a_training(rounds=5, history=2))
    await harness.settle()
    mine = (await harness.rounds())[0]["metadata"]
    foreign = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedRound",
        "metadata": {"name": "letters-00000", "labels": mine["labels"]},
        "spec": {"training": "letters", "round": 0, "invited": ["north"]},
    }
    await harness.api.request("POST", harness.path("federatedrounds"), foreign)
    await _to_the_end(harness, 5)
    assert [r["metadata"]["name"] for r in await harness.rounds()] == [
        "digits-00004",
        "digits-00005",
        "letters-00000",
    ]


@pytest.mark.parametrize("label", ["fedtrain.dev/role", "fedtrain.dev/training"])
async def test_a_job_with_changed_labels_is_reported_and_made_again_once_it_is_deleted(
    harness, label
):
    """The operator cannot find or identify a Job with a changed label, so the training would wait
    for ever.
    """
    await harness.apply(a_training())
    await harness.settle()
    job = (await harness.jobs())["digits-prepare-0-1"]
    job["metadata"]["labels"][label] = "another"
    await harness.api.request("PUT", harness.path("jobs", "digits-prepare-0-1"), job)
    assert (await harness.reconcile()).wake_at is not None
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert status["message"] == (
        "the labels of Job 'digits-prepare-0-1' were changed, so the operator cannot find it; "
        "delete it to have it recreated"
    )
    await harness.delete("jobs", "digits-prepare-0-1")
    harness.advance_time(minutes=1)
    await harness.settle()
    assert (await harness.status())["phase"] == "Pending"
    assert "digits-prepare-0-1" in await harness.jobs()


async def test_a_record_whose_round_does_not_match_its_name_is_ignored(harness):
    """If the operator trusted a forged FederatedRound with number 2^53, the training would continue
    at this round and delete all earlier FederatedRounds.
    """
    training = await harness.apply(a_training())
    owner = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining", "name": NAME}
    owner |= {"uid": training["metadata"]["uid"], "controller": True}
    record = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedRound",
        "metadata": {"name": "digits-00000", "ownerReferences": [owner]},
        "spec": {"training": NAME, "round": 2**53 - 1, "invited": ["north"]},
    }
    await harness.api.request("POST", harness.path("federatedrounds"), record)
    with pytest.raises(errors.NameTaken, match="digits-00000"):
        await harness.reconcile()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert status.get("round", 0) == 0


async def test_a_claim_with_another_owner_blocks_the_training_before_any_pod_runs(harness):
    foreign = {
        "metadata": {"name": "digits-exchange"},
        "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
    }
    await harness.api.request("POST", harness.path("persistentvolumeclaims"), foreign)
    await harness.apply(a_training())
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert "'digits-exchange'" in status["message"]
    assert not await harness.jobs()
    await harness.delete("persistentvolumeclaims", "digits-exchange")
    claim = await harness.api.request(
        "GET", harness.path("persistentvolumeclaims", "digits-exchange")
    )
    claim["metadata"]["finalizers"] = []  # the test has no controller that removes finalizers
    await harness.api.request(
        "PUT", harness.path("persistentvolumeclaims", "digits-exchange"), claim
    )
    harness.advance_time(minutes=2)
    await harness.settle()
    assert await harness.jobs()


async def test_a_result_that_got_lost_costs_a_participant_nothing(harness):
    await harness.apply(a_training(rounds=1))
    await harness.settle()
    for _ in range(2):
        await harness.succeed_all()
        await harness.settle()
    await harness.succeed("digits-train-1-north-1", None)
    await harness.succeed("digits-train-1-south-1", None)
    await harness.settle()
    assert "digits-aggregate-1-1" in await harness.jobs()


async def test_a_failed_attempt_is_reported_and_retried(harness):
    await harness.apply(a_training(rounds=1))
    await harness.settle()
    for _ in range(2):
        await harness.succeed_all()
        await harness.settle()
    await harness.fail("digits-train-1-north-1", 75, "LossIsNaN", "the loss is not a number")
    await harness.settle()
    north = (await harness.rounds())[1]["status"]["participants"][0]
    assert (north["state"], north["reason"]) == ("Retrying", "LossIsNaN")
    assert any("the loss is not a number" in text for _, text in await harness.events())
    harness.advance_time(minutes=10)
    await harness.settle()
    assert "digits-train-1-north-2" in await harness.jobs()


async def test_a_job_name_with_another_owner_blocks_until_it_is_free(harness):
    foreign = {
        "metadata": {"name": "digits-prepare-0-1"},
        "spec": {
            "template": {
                "spec": {"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"}
            }
        },
    }
    await harness.api.request("POST", harness.path("jobs"), foreign)
    await harness.apply(a_training())
    asked = await harness.reconcile()
    assert asked.wake_at is not None
    assert asked.wake_at <= harness.clock()
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert "digits-prepare-0-1" in status["message"]
    (job,) = (await harness.jobs()).values()
    assert "ownerReferences" not in job["metadata"]
    await harness.delete("jobs", "digits-prepare-0-1")
    harness.advance_time(minutes=2)
    await harness.settle()
    (job,) = (await harness.jobs()).values()
    assert job["metadata"]["ownerReferences"][0]["name"] == NAME


async def test_a_record_name_with_another_owner_blocks(harness):
    await harness.apply(a_training())
    foreign = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedRound",
        "metadata": {"name": "digits-00000"},
        "spec": {"training": "digits", "round": 0, "invited": ["north"]},
    }
    await harness.api.request("POST", harness.path("federatedrounds"), foreign)
    for _ in range(2):
        with pytest.raises(errors.NameTaken):
            await harness.reconcile()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert not await harness.jobs()


async def outlast_quiet_tries(harness):
    """At first, the operator counts on making room under a quota by itself."""
    for _ in range(create_backoff.QUIET_TRIES + 1):
        await harness.settle()
        harness.advance_time(minutes=1)
    await harness.settle()


async def test_a_full_quota_is_reported_with_the_api_servers_message(harness):
    quota = {"metadata": {"name": "none"}, "spec": {"hard": {"count/jobs.batch": "0"}}}
    await harness.api.request("POST", harness.path("resourcequotas"), quota)
    made = await harness.api.request("GET", harness.path("resourcequotas", "none"))
    made["status"] = {"hard": {"count/jobs.batch": "0"}, "used": {"count/jobs.batch": "0"}}
    await harness.api.request("PUT", harness.path("resourcequotas", "none", "status"), made)
    await harness.apply(a_training())
    await outlast_quiet_tries(harness)
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "Refused")
    assert "exceeded quota" in status["message"]


@pytest.mark.release
async def test_a_job_beyond_a_quota_is_reported_and_made_once_there_is_room(harness):
    await harness.apply(a_training([f"site-{n:02}" for n in range(14)], rounds=1))
    await harness.settle()
    await harness.succeed_all()
    await harness.settle()
    quota = {"metadata": {"name": "tight"}, "spec": {"hard": {"count/jobs.batch": "5"}}}
    await harness.api.request("POST", harness.path("resourcequotas"), quota)
    made = await harness.api.request("GET", harness.path("resourcequotas", "tight"))
    made["status"] = {"hard": {"count/jobs.batch": "5"}, "used": {"count/jobs.batch": "2"}}
    await harness.api.request("PUT", harness.path("resourcequotas", "tight", "status"), made)
    await harness.succeed_all()
    asked = await harness.reconcile()
    assert len(await harness.jobs()) == 5
    assert asked.wake_at is not None
    assert asked.wake_at <= harness.clock(), "the next look reports a new trouble"
    await outlast_quiet_tries(harness)
    waiting = (await harness.rounds())[1]["status"]["participants"]
    assert [p.get("reason") for p in waiting].count("Refused") == 11
    assert (await harness.status())["phase"] == "Blocked"
    await harness.delete("resourcequotas", "tight")
    harness.advance_time(minutes=2)
    await harness.settle()
    trained = [name for name in await harness.jobs() if name.startswith("digits-train")]
    assert len(trained) == 14
    for name in trained:
        if not (await harness.jobs())[name].get("status", {}).get("conditions"):
            await harness.mark_ready(name)
    await harness.settle()
    assert (await harness.status())["phase"] == "Training"


async def test_a_training_that_changed_since_it_was_read_gets_no_write(harness, monkeypatch):
    await harness.apply(a_training())
    read = harness.reconciler._cluster.get_training

    async def read_then_edited(namespace, name):
        found = await read(namespace, name)
        await harness.edit(
            retries=found["spec"]["retries"] + 1 if "retries" in found["spec"] else 3
        )
        return found

    monkeypatch.setattr(harness.reconciler._cluster, "get_training", read_then_edited)
    with pytest.raises(errors.Conflict):
        await harness.reconcile()
    assert (await harness.training())["status"] == {"observedGeneration": 0}  # the default
    assert not await harness.jobs()


async def test_a_base_model_from_the_hub_is_fetched_and_recorded(harness):
    training = a_training()
    training["spec"]["model"] = {"base": {"hub": "org/tiny", "secretName": "hub"}}
    await harness.apply(training)
    await _to_the_end(harness, 3)
    fetch = (await harness.rounds())[0]["status"]["fetch"]
    recorded = {"hub": "org/tiny", "commit": "a" * 40, "digest": fetch["digest"]}
    assert (await harness.status())["base"] == recorded


async def test_a_spec_of_a_newer_version_blocks_with_the_field_and_a_remedy(harness, monkeypatch):
    await harness.apply(a_training())
    await harness.settle()
    read = harness.reconciler._cluster.get_training

    async def read_newer(namespace, name):
        found = await read(namespace, name)
        found["spec"] |= {"qourum": {"minimum": 1}}
        return found

    with monkeypatch.context() as newer:
        newer.setattr(harness.reconciler._cluster, "get_training", read_newer)
        await harness.settle()
        status = await harness.status()
        assert (status["phase"], status["reason"]) == ("Blocked", "InvalidSpec")
        assert status["message"] == "spec.qourum: no such field; did you mean quorum?"
        blocked = {c["type"]: c for c in status["conditions"]}["Blocked"]
        assert (blocked["status"], blocked["message"]) == ("True", status["message"])
        assert b'phase="Blocked",training="digits"} 1.0' in harness.telemetry.render()
        writes = harness.writes
        harness.advance_time(hours=1)
        await harness.reconcile()
        assert harness.writes == writes
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Pending", "")


async def test_before_acting_on_an_unchanged_status_the_training_is_read_again(
    harness, monkeypatch
):
    await harness.apply(a_training())
    # The operator dies after it has written the statuses, before it creates a Job.
    harness.crash_after = 3
    with pytest.raises(OperatorCrashed):
        await harness.reconcile()
    harness.crash_after = None
    harness.restart()
    read = harness.reconciler._cluster.get_training
    edits = iter([True])

    async def read_then_edited(namespace, name):
        found = await read(namespace, name)
        if next(edits, False):
            await harness.edit(suspend=True)
        return found

    monkeypatch.setattr(harness.reconciler._cluster, "get_training", read_then_edited)
    with pytest.raises(errors.Conflict):
        await harness.reconcile()
    assert not await harness.jobs()
    await harness.settle()
    assert not await harness.jobs()
    assert (await harness.status())["phase"] == "Suspended"


async def test_without_the_lease_nothing_is_written(harness):
    await harness.apply(a_training())
    harness.is_leader = False
    with pytest.raises(errors.NotLeading):
        await harness.reconcile()
    assert harness.writes == 0


async def test_a_deleted_training_is_forgotten(harness):
    await harness.apply(a_training())
    await harness.settle()
    assert b'training="digits"' in harness.telemetry.render()
    await harness.delete("federatedtrainings", NAME)
    writes = harness.writes
    assert (await harness.reconcile()).gone
    assert harness.writes == writes
    assert b'training="digits"' not in harness.telemetry.render()


async def test_a_training_that_waits_for_its_jobs_to_be_deleted_gets_no_write(harness):
    await harness.apply(a_training())
    await harness.settle()
    training = await harness.training()
    training["metadata"]["finalizers"] = ["example.com/wait"]
    await harness.api.request("PUT", harness.path("federatedtrainings", NAME), training)
    await harness.delete("federatedtrainings", NAME)
    writes = harness.writes
    assert not (await harness.reconcile()).gone
    assert harness.writes == writes


async def test_a_training_made_again_has_nothing_to_do_with_the_jobs_of_the_old_one(harness):
    """The test's API server has no garbage collector, so the old Jobs block the new Jobs, and the
    status has the reason NameTaken."""
    await harness.apply(a_training())
    await harness.settle()
    await harness.delete("federatedtrainings", NAME)
    await harness.apply(a_training())
    with pytest.raises(errors.NameTaken):
        await harness.reconcile()
    for record in await harness.rounds():
        await harness.delete("federatedrounds", record["metadata"]["name"])
    await harness.settle()
    assert (await harness.status())["reason"] == "NameTaken"


async def test_a_training_recreated_between_two_reconciles_ignores_the_old_hub(harness):
    """`kubectl replace --force` deletes a training and creates it again. Results of the old
    training must not count for the new one."""
    await harness.apply(a_training(pods="Resident"))
    await harness.settle()
    hubs, line = harness.reconciler._hubs, HubClient(("127.0.0.1", 1), "of the old one")
    hubs._clients[harness.namespace, NAME] = ("old", line)
    await harness.delete("federatedtrainings", NAME)
    await harness.apply(a_training(pods="Resident"))
    with pytest.raises(errors.NameTaken):
        await harness.reconcile()
    assert not hubs._clients
    assert line._closed


async def test_a_record_without_its_status_is_filled_in(harness):
    await harness.apply(a_training())
    harness.crash_after = 2  # the annotation, and the round
    with pytest.raises(OperatorCrashed):
        await harness.reconcile()
    (record,) = await harness.rounds()
    assert "status" not in record
    harness.crash_after = None
    harness.restart()
    await harness.settle()
    assert (await harness.rounds())[0]["status"]["phase"] == "Preparing"
    assert "digits-prepare-0-1" in await harness.jobs()


async def test_an_operator_that_dies_after_any_write_loses_and_repeats_nothing(harness):
    """The operator is restarted at every write of a training, and the training still succeeds."""
    await harness.apply(a_training(rounds=1, evaluation={"by": "Participants"}))
    deaths = 0
    for _ in range(80):
        harness.crash_after = harness.writes + 1
        try:
            await harness.reconcile()
        except OperatorCrashed:
            deaths += 1
            harness.restart()
            continue
        except errors.Conflict:
            continue
        finally:
            harness.crash_after = None
        if not await harness.succeed_all():
            status = await harness.status()
            if status["phase"] == "Succeeded":
                break
    assert deaths > 8
    assert (await harness.status())["phase"] == "Succeeded"
    attempts = [
        assignment["attempt"]
        for record in await harness.rounds()
        for assignment in [
            *record["status"].get("participants", []),
            *record["status"].get("evaluation", []),
        ]
    ]
    assert attempts == [1] * 4


async def test_why_a_pod_cannot_start_is_found_out_after_a_while(harness):
    await harness.apply(a_training())
    await harness.settle()
    job = (await harness.jobs())["digits-prepare-0-1"]
    await harness.warn(job, "FailedCreate", "pods are forbidden: exceeded quota: team")
    asked = await harness.reconcile()
    assert asked.wake_at is not None
    assert (await harness.status())["phase"] == "Pending"
    harness.advance_time(seconds=31)
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "FailedCreate")
    assert "exceeded quota: team" in status["message"]


async def test_pods_are_asked_for_only_when_a_job_does_not_tell_enough(harness):
    await harness.apply(a_training())
    await harness.settle()
    await harness.reconcile()
    assert not [request for request in harness.requests if request.endswith("/pods")]
    await harness.succeed_all()
    await harness.reconcile()
    assert len([request for request in harness.requests if request.endswith("/pods")]) == 1


async def test_a_bug_is_shown_to_the_user_until_its_cause_is_gone(harness, monkeypatch):
    await harness.apply(a_training())
    await harness.settle()

    def broken(*_):
        raise OverflowError("int too large to convert to float")

    with monkeypatch.context() as bug:
        bug.setattr("fedoperator.controller.reconcile.decide", broken)
        with pytest.raises(OverflowError):
            await harness.reconcile()
        status = await harness.status()
        assert (status["phase"], status["reason"]) == ("Blocked", "InternalError")
        assert "OverflowError" in status["message"]
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Pending", "")


async def test_parameters_that_no_container_can_be_given_block_in_one_message(harness):
    training = a_training()
    training["spec"]["parameters"] = {"text": "x" * 40_000}
    await harness.apply(training)
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "InvalidSpec")
    assert status["message"].startswith("spec.parameters: ")
    assert not await harness.jobs()


async def test_a_job_that_the_list_does_not_show_does_not_keep_the_operator_busy(harness):
    """A user has removed a Job's label, so the operator's list lacks the Job, but the Job's name is
    taken."""
    await harness.apply(a_training())
    await harness.settle()
    (name,) = await harness.jobs()
    path = harness.path("jobs", name)
    job = await harness.api.request("GET", path)
    del job["metadata"]["labels"]["fedtrain.dev/training"]
    await harness.api.request("PUT", path, job)
    await harness.reconcile()  # the operator finds the existing Job, and reconciles again at once
    await harness.settle()
    assert (await harness.status())["reason"] == "NameTaken"
    writes = harness.writes
    asked = await harness.reconcile()
    assert harness.writes == writes
    assert asked.wake_at is not None
    assert asked.wake_at > harness.clock()


async def _in_round(harness, number):
    """Let Jobs succeed until the participants of round `number` have Jobs."""
    while (await harness.status()).get("round", 0) < number:
        await harness.succeed_all()
        await harness.settle()


async def test_records_are_read_once_and_again_after_a_while(harness):
    await harness.apply(a_training())
    await _in_round(harness, 1)
    await harness.reconcile()  # reconcile again, because the last reconcile wrote objects
    reads = [f"GET {harness.path('federatedrounds', f'digits-{n:05}')}" for n in range(3)]

    def count():
        return sum(harness.attempted[request] for request in reads)

    before = count()
    await harness.mark_ready("digits-train-1-north-1")
    await harness.reconcile()
    await harness.succeed("digits-train-1-north-1", None)
    await harness.reconcile()
    north = (await harness.rounds())[1]["status"]["participants"][0]
    assert (north["state"], count()) == ("Reported", before)
    await harness.delete("federatedrounds", "digits-00000")
    harness.advance_time(minutes=5)
    await harness.settle()
    assert count() > before


async def test_records_that_another_operator_has_changed_are_read_again(harness):
    """Right after the lease has a new holder, the old and the new operator may both believe that
    they hold the lease.
    """
    await harness.apply(a_training())
    await _in_round(harness, 1)
    old = harness.reconciler
    harness.restart()
    await harness.edit(suspend=True)
    await harness.settle()
    await harness.edit(suspend=False)
    await harness.settle()
    jobs = await harness.jobs()
    assert "digits-train-1-north-2" in jobs
    writes = harness.writes
    harness.reconciler = old
    await harness.reconcile()
    assert harness.writes == writes
    assert (await harness.jobs()).keys() == jobs.keys()


@pytest.mark.release
async def test_a_service_is_asked_for_once_and_recreated_after_a_while_or_a_restart(harness):
    await harness.apply(a_training(rounds=4))
    await _in_round(harness, 2)
    service, asked = harness.path("services", "digits-pods"), f"POST {harness.path('services')}"
    assert harness.attempted[asked] == 1
    await harness.delete("services", "digits-pods")
    harness.advance_time(minutes=5)
    await _in_round(harness, 3)
    await harness.api.request("GET", service)
    await harness.delete("services", "digits-pods")
    harness.restart()
    await _in_round(harness, 4)
    await harness.api.request("GET", service)


async def test_old_records_alone_cause_no_creation_and_no_deletion(harness):
    """Another operator may change a FederatedRound without changing the training's status, which
    only counts participants by state.
    """
    await harness.apply(a_training())
    await _in_round(harness, 1)
    await harness.reconcile()
    paused = harness.reconciler
    harness.restart()
    await harness.fail_job("digits-train-1-north-1", "PodFailurePolicy", "has DisruptionTarget")
    version = (await harness.training())["metadata"]["resourceVersion"]
    await harness.settle()
    harness.advance_time(seconds=10)
    await harness.settle()
    await harness.delete("jobs", "digits-train-1-north-1")
    assert (await harness.training())["metadata"]["resourceVersion"] == version
    jobs = await harness.jobs()
    assert "digits-train-1-north-2" in jobs
    harness.reconciler = paused
    with pytest.raises(errors.Conflict):
        await harness.reconcile()
    await harness.settle()
    assert (await harness.jobs()).keys() == jobs.keys()


async def test_a_service_that_is_gone_comes_back_with_the_next_attempt(harness):
    """Without the Service, the pods of a participant cannot find each other, and no retry would
    help.
    """
    await harness.apply(a_training())
    await _in_round(harness, 1)
    await harness.delete("services", "digits-pods")
    await harness.fail("digits-train-1-north-1", 75, "RendezvousFailed", "no such name")
    await harness.settle()
    harness.advance_time(seconds=10)
    await harness.settle()
    assert "digits-train-1-north-2" in await harness.jobs()
    await harness.api.request("GET", harness.path("services", "digits-pods"))
