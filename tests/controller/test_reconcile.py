"""Reconciles trainings on a real API server; the tests act as user, Job controller and kubelet."""

import pytest

from fedoperator.hub_client import HubClient
from fedoperator.kube import errors
from tests.support.controller.stage import NAME, Died, a_training

pytestmark = pytest.mark.apiserver


async def test_the_first_look_makes_record_status_claim_and_the_preparing_job(stage):
    training = await stage.apply(a_training())
    await stage.look()
    (record,) = await stage.records()
    (job,) = (await stage.jobs()).values()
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
    assert (await stage.status())["phase"] == "Pending"
    claim = await stage.api.request("GET", stage.path("persistentvolumeclaims", "digits-exchange"))
    assert "ownerReferences" not in claim["metadata"]


async def test_an_idle_operator_writes_nothing(stage):
    await stage.apply(a_training())
    await stage.settle()
    before = (await stage.training())["metadata"]["resourceVersion"]
    writes = stage.writes
    for seconds in (1, 29, 31, 3600):
        stage.later(seconds=seconds)
        await stage.look()
    stage.restart()
    await stage.look()
    assert stage.writes == writes
    assert (await stage.training())["metadata"]["resourceVersion"] == before


async def test_a_whole_training_runs_to_its_end(stage):
    await stage.apply(a_training(evaluation={"by": "north"}))
    await stage.settle()
    for _ in range(12):
        await stage.work_off()
        await stage.settle()
    status = await stage.status()
    assert status["phase"] == "Succeeded", status
    assert status["globalModel"]["round"] == 2
    assert status["metrics"] == {"accuracy": 0.9}
    assert [r["status"]["phase"] for r in await stage.records()] == ["Published"] * 3
    assert [p["weight"] for p in (await stage.records())[2]["status"]["participants"]] == [0.5] * 2
    told = {reason for reason, _ in await stage.events()}
    assert {"RoundStarted", "RoundPublished", "Evaluated", "Succeeded"} <= told
    text = stage.telemetry.render().decode()
    assert 'fedtrain_global_metric{metric="accuracy"' in text
    assert "fedtrain_participant_samples" in text


async def _to_the_end(stage, rounds):
    for _ in range(2 * rounds + 5):
        await stage.settle()
        await stage.work_off()
    assert (await stage.status())["phase"] == "Succeeded"


async def _rounds_kept(stage):
    return [r["spec"]["round"] for r in await stage.records()]


async def test_the_records_beyond_the_history_go_as_rounds_begin(stage):
    await stage.apply(a_training(rounds=5, history=3))
    await _to_the_end(stage, 5)
    assert await _rounds_kept(stage) == [3, 4, 5]


async def test_a_shortened_history_deletes_all_records_beyond_it(stage):
    await stage.apply(a_training(rounds=6, history=9))
    while (await stage.status()).get("round", 0) < 5:
        await stage.settle()
        await stage.work_off()
    assert await _rounds_kept(stage) == [0, 1, 2, 3, 4, 5]
    await stage.edit(history=2)
    await _to_the_end(stage, 2)
    assert await _rounds_kept(stage) == [5, 6]


async def test_after_a_restart_records_are_asked_for_once_and_left_ones_go(stage):
    await stage.apply(a_training(rounds=3, history=2))
    await _to_the_end(stage, 3)
    left = {**(await stage.records())[0], "status": {}}
    left["metadata"] = {**left["metadata"], "name": "digits-00001", "resourceVersion": ""}
    left["spec"] = {**left["spec"], "round": 1}
    await stage.api.request("POST", stage.path("federatedrounds"), left)
    await stage.settle()
    assert await _rounds_kept(stage) == [1, 2, 3], "the operator remembers that it has deleted them"
    stage.restart()
    await stage.settle()
    assert await _rounds_kept(stage) == [2, 3]
    asked = stage.requests[f"GET {stage.path('federatedrounds')}"]
    await stage.settle()
    assert stage.requests[f"GET {stage.path('federatedrounds')}"] == asked


async def test_an_old_record_with_another_owner_is_not_deleted(stage):
    await stage.apply(a_training(rounds=5, history=2))
    await stage.settle()
    mine = (await stage.records())[0]["metadata"]
    foreign = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedRound",
        "metadata": {"name": "letters-00000", "labels": mine["labels"]},
        "spec": {"training": "letters", "round": 0, "invited": ["north"]},
    }
    await stage.api.request("POST", stage.path("federatedrounds"), foreign)
    await _to_the_end(stage, 5)
    assert [r["metadata"]["name"] for r in await stage.records()] == [
        "digits-00004",
        "digits-00005",
        "letters-00000",
    ]


@pytest.mark.parametrize("label", ["fedtrain.dev/role", "fedtrain.dev/training"])
async def test_a_job_with_changed_labels_is_reported_and_made_again_once_it_is_deleted(
    stage, label
):
    """The operator cannot find or identify a Job with a changed label, so the training would wait
    for ever.
    """
    await stage.apply(a_training())
    await stage.settle()
    job = (await stage.jobs())["digits-prepare-0-1"]
    job["metadata"]["labels"][label] = "another"
    await stage.api.request("PUT", stage.path("jobs", "digits-prepare-0-1"), job)
    assert (await stage.look()).wake_at is not None
    await stage.settle()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert status["message"] == (
        "the labels of Job 'digits-prepare-0-1' were changed, so it is not found; "
        "delete it, and the operator creates it again"
    )
    await stage.delete("jobs", "digits-prepare-0-1")
    stage.later(minutes=1)
    await stage.settle()
    assert (await stage.status())["phase"] == "Pending"
    assert "digits-prepare-0-1" in await stage.jobs()


async def test_a_record_whose_round_does_not_match_its_name_is_ignored(stage):
    """If the operator trusted a forged FederatedRound with number 2^53, the training would continue
    at this round and delete all earlier FederatedRounds.
    """
    training = await stage.apply(a_training())
    owner = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining", "name": NAME}
    owner |= {"uid": training["metadata"]["uid"], "controller": True}
    record = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedRound",
        "metadata": {"name": "digits-00000", "ownerReferences": [owner]},
        "spec": {"training": NAME, "round": 2**53 - 1, "invited": ["north"]},
    }
    await stage.api.request("POST", stage.path("federatedrounds"), record)
    with pytest.raises(errors.NameTaken, match="digits-00000"):
        await stage.look()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert status.get("round", 0) == 0


async def test_a_claim_with_another_owner_blocks_the_training_before_any_pod_runs(stage):
    foreign = {
        "metadata": {"name": "digits-exchange"},
        "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
    }
    await stage.api.request("POST", stage.path("persistentvolumeclaims"), foreign)
    await stage.apply(a_training())
    await stage.settle()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert "'digits-exchange'" in status["message"]
    assert not await stage.jobs()
    await stage.delete("persistentvolumeclaims", "digits-exchange")
    claim = await stage.api.request("GET", stage.path("persistentvolumeclaims", "digits-exchange"))
    claim["metadata"]["finalizers"] = []  # the test has no controller that removes finalizers
    await stage.api.request("PUT", stage.path("persistentvolumeclaims", "digits-exchange"), claim)
    stage.later(minutes=2)
    await stage.settle()
    assert await stage.jobs()


async def test_a_result_that_got_lost_costs_a_participant_nothing(stage):
    await stage.apply(a_training(rounds=1))
    await stage.settle()
    for _ in range(2):
        await stage.work_off()
        await stage.settle()
    await stage.succeed("digits-train-1-north-1", None)
    await stage.succeed("digits-train-1-south-1", None)
    await stage.settle()
    assert "digits-aggregate-1-1" in await stage.jobs()


async def test_a_failed_attempt_is_reported_and_retried(stage):
    await stage.apply(a_training(rounds=1))
    await stage.settle()
    for _ in range(2):
        await stage.work_off()
        await stage.settle()
    await stage.fail("digits-train-1-north-1", 75, "LossIsNaN", "the loss is not a number")
    await stage.settle()
    north = (await stage.records())[1]["status"]["participants"][0]
    assert (north["state"], north["reason"]) == ("Retrying", "LossIsNaN")
    assert any("the loss is not a number" in text for _, text in await stage.events())
    stage.later(minutes=10)
    await stage.settle()
    assert "digits-train-1-north-2" in await stage.jobs()


async def test_a_job_name_with_another_owner_blocks_until_it_is_free(stage):
    foreign = {
        "metadata": {"name": "digits-prepare-0-1"},
        "spec": {
            "template": {
                "spec": {"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"}
            }
        },
    }
    await stage.api.request("POST", stage.path("jobs"), foreign)
    await stage.apply(a_training())
    asked = await stage.look()
    assert asked.wake_at is not None
    assert asked.wake_at <= stage.clock()
    await stage.settle()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert "digits-prepare-0-1" in status["message"]
    (job,) = (await stage.jobs()).values()
    assert "ownerReferences" not in job["metadata"]
    await stage.delete("jobs", "digits-prepare-0-1")
    stage.later(minutes=2)
    await stage.settle()
    (job,) = (await stage.jobs()).values()
    assert job["metadata"]["ownerReferences"][0]["name"] == NAME


async def test_a_record_name_with_another_owner_blocks(stage):
    await stage.apply(a_training())
    foreign = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedRound",
        "metadata": {"name": "digits-00000"},
        "spec": {"training": "digits", "round": 0, "invited": ["north"]},
    }
    await stage.api.request("POST", stage.path("federatedrounds"), foreign)
    for _ in range(2):
        with pytest.raises(errors.NameTaken):
            await stage.look()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    assert not await stage.jobs()


async def test_a_full_quota_is_reported_with_the_api_servers_message(stage):
    quota = {"metadata": {"name": "none"}, "spec": {"hard": {"count/jobs.batch": "0"}}}
    await stage.api.request("POST", stage.path("resourcequotas"), quota)
    made = await stage.api.request("GET", stage.path("resourcequotas", "none"))
    made["status"] = {"hard": {"count/jobs.batch": "0"}, "used": {"count/jobs.batch": "0"}}
    await stage.api.request("PUT", stage.path("resourcequotas", "none", "status"), made)
    await stage.apply(a_training())
    await stage.settle()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "Refused")
    assert "exceeded quota" in status["message"]


async def test_a_job_beyond_a_quota_is_reported_and_made_once_there_is_room(stage):
    await stage.apply(a_training([f"site-{n:02}" for n in range(14)], rounds=1))
    await stage.settle()
    await stage.work_off()
    await stage.settle()
    quota = {"metadata": {"name": "tight"}, "spec": {"hard": {"count/jobs.batch": "5"}}}
    await stage.api.request("POST", stage.path("resourcequotas"), quota)
    made = await stage.api.request("GET", stage.path("resourcequotas", "tight"))
    made["status"] = {"hard": {"count/jobs.batch": "5"}, "used": {"count/jobs.batch": "2"}}
    await stage.api.request("PUT", stage.path("resourcequotas", "tight", "status"), made)
    await stage.work_off()
    asked = await stage.look()
    assert len(await stage.jobs()) == 5
    assert asked.wake_at is not None
    assert asked.wake_at <= stage.clock(), "the next look reports a new trouble"
    await stage.settle()
    waiting = (await stage.records())[1]["status"]["participants"]
    assert [p.get("reason") for p in waiting].count("Refused") == 11
    assert (await stage.status())["phase"] == "Blocked"
    await stage.delete("resourcequotas", "tight")
    stage.later(minutes=2)
    await stage.settle()
    trained = [name for name in await stage.jobs() if name.startswith("digits-train")]
    assert len(trained) == 14
    for name in trained:
        if not (await stage.jobs())[name].get("status", {}).get("conditions"):
            await stage.ready(name)
    await stage.settle()
    assert (await stage.status())["phase"] == "Training"


async def test_a_training_that_changed_since_it_was_read_gets_no_write(stage, monkeypatch):
    await stage.apply(a_training())
    read = stage.reconciler._cluster.get_training

    async def read_then_edited(namespace, name):
        found = await read(namespace, name)
        await stage.edit(retries=found["spec"]["retries"] + 1 if "retries" in found["spec"] else 3)
        return found

    monkeypatch.setattr(stage.reconciler._cluster, "get_training", read_then_edited)
    with pytest.raises(errors.Conflict):
        await stage.look()
    assert "status" not in await stage.training()
    assert not await stage.jobs()


async def test_a_base_model_from_the_hub_is_fetched_and_recorded(stage):
    training = a_training()
    training["spec"]["model"] = {"base": {"hub": "org/tiny", "secretName": "hub"}}
    await stage.apply(training)
    await _to_the_end(stage, 3)
    fetch = (await stage.records())[0]["status"]["fetch"]
    recorded = {"hub": "org/tiny", "commit": "a" * 40, "digest": fetch["digest"]}
    assert (await stage.status())["base"] == recorded


async def test_a_spec_of_a_newer_version_blocks_with_the_field_and_a_remedy(stage, monkeypatch):
    await stage.apply(a_training())
    await stage.settle()
    read = stage.reconciler._cluster.get_training

    async def read_newer(namespace, name):
        found = await read(namespace, name)
        found["spec"] |= {"qourum": {"minimum": 1}}
        return found

    with monkeypatch.context() as newer:
        newer.setattr(stage.reconciler._cluster, "get_training", read_newer)
        await stage.settle()
        status = await stage.status()
        assert (status["phase"], status["reason"]) == ("Blocked", "InvalidSpec")
        assert status["message"] == "spec.qourum: no such field; did you mean quorum?"
        blocked = {c["type"]: c for c in status["conditions"]}["Blocked"]
        assert (blocked["status"], blocked["message"]) == ("True", status["message"])
        assert b'phase="Blocked",training="digits"} 1.0' in stage.telemetry.render()
        writes = stage.writes
        stage.later(hours=1)
        await stage.look()
        assert stage.writes == writes
    await stage.settle()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Pending", "")


async def test_before_acting_on_an_unchanged_status_the_training_is_read_again(stage, monkeypatch):
    await stage.apply(a_training())
    # The operator dies after it has written the statuses, before it creates a Job.
    stage.dies_after = 3
    with pytest.raises(Died):
        await stage.look()
    stage.dies_after = None
    stage.restart()
    read = stage.reconciler._cluster.get_training
    edits = iter([True])

    async def read_then_edited(namespace, name):
        found = await read(namespace, name)
        if next(edits, False):
            await stage.edit(suspend=True)
        return found

    monkeypatch.setattr(stage.reconciler._cluster, "get_training", read_then_edited)
    with pytest.raises(errors.Conflict):
        await stage.look()
    assert not await stage.jobs()
    await stage.settle()
    assert not await stage.jobs()
    assert (await stage.status())["phase"] == "Suspended"


async def test_without_the_lease_nothing_is_written(stage):
    await stage.apply(a_training())
    stage.leads = False
    with pytest.raises(errors.NotLeading):
        await stage.look()
    assert stage.writes == 0


async def test_a_deleted_training_is_forgotten(stage):
    await stage.apply(a_training())
    await stage.settle()
    assert b'training="digits"' in stage.telemetry.render()
    await stage.delete("federatedtrainings", NAME)
    writes = stage.writes
    assert (await stage.look()).gone
    assert stage.writes == writes
    assert b'training="digits"' not in stage.telemetry.render()


async def test_a_training_that_waits_for_its_children_to_go_gets_no_write(stage):
    await stage.apply(a_training())
    await stage.settle()
    training = await stage.training()
    training["metadata"]["finalizers"] = ["example.com/wait"]
    await stage.api.request("PUT", stage.path("federatedtrainings", NAME), training)
    await stage.delete("federatedtrainings", NAME)
    writes = stage.writes
    assert not (await stage.look()).gone
    assert stage.writes == writes


async def test_a_training_made_again_has_nothing_to_do_with_the_jobs_of_the_old_one(stage):
    """The test's API server has no garbage collector, so the old Jobs block the new Jobs, and the
    status has the reason NameTaken."""
    await stage.apply(a_training())
    await stage.settle()
    await stage.delete("federatedtrainings", NAME)
    await stage.apply(a_training())
    with pytest.raises(errors.NameTaken):
        await stage.look()
    for record in await stage.records():
        await stage.delete("federatedrounds", record["metadata"]["name"])
    await stage.settle()
    assert (await stage.status())["reason"] == "NameTaken"


async def test_a_training_made_again_between_two_looks_hears_nothing_of_the_old_ones_hub(stage):
    """`kubectl replace --force` deletes a training and creates it again. Results of the old
    training must not count for the new one."""
    await stage.apply(a_training(pods="Resident"))
    await stage.settle()
    hubs, line = stage.reconciler._hubs, HubClient(("127.0.0.1", 1), "of the old one")
    hubs._clients[stage.namespace, NAME] = ("old", line)
    await stage.delete("federatedtrainings", NAME)
    await stage.apply(a_training(pods="Resident"))
    with pytest.raises(errors.NameTaken):
        await stage.look()
    assert not hubs._clients
    assert line._closed


async def test_a_record_without_its_status_is_filled_in(stage):
    await stage.apply(a_training())
    stage.dies_after = 1
    with pytest.raises(Died):
        await stage.look()
    (record,) = await stage.records()
    assert "status" not in record
    stage.dies_after = None
    stage.restart()
    await stage.settle()
    assert (await stage.records())[0]["status"]["phase"] == "Preparing"
    assert "digits-prepare-0-1" in await stage.jobs()


async def test_an_operator_that_dies_after_any_write_loses_and_repeats_nothing(stage):
    """The operator is restarted at every write of a training, and the training still succeeds."""
    await stage.apply(a_training(rounds=1, evaluation={"by": "Participants"}))
    deaths = 0
    for _ in range(80):
        stage.dies_after = stage.writes + 1
        try:
            await stage.look()
        except Died:
            deaths += 1
            stage.restart()
            continue
        except errors.Conflict:
            continue
        finally:
            stage.dies_after = None
        if not await stage.work_off():
            status = await stage.status()
            if status["phase"] == "Succeeded":
                break
    assert deaths > 8
    assert (await stage.status())["phase"] == "Succeeded"
    attempts = [
        assignment["attempt"]
        for record in await stage.records()
        for assignment in [
            *record["status"].get("participants", []),
            *record["status"].get("evaluation", []),
        ]
    ]
    assert attempts == [1] * 4


async def test_why_a_pod_cannot_start_is_found_out_after_a_while(stage):
    await stage.apply(a_training())
    await stage.settle()
    job = (await stage.jobs())["digits-prepare-0-1"]
    await stage.warn(job, "FailedCreate", "pods are forbidden: exceeded quota: team")
    asked = await stage.look()
    assert asked.wake_at is not None
    assert (await stage.status())["phase"] == "Pending"
    stage.later(seconds=31)
    await stage.settle()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "FailedCreate")
    assert "exceeded quota: team" in status["message"]


async def test_pods_are_asked_for_only_when_a_job_does_not_tell_enough(stage):
    await stage.apply(a_training())
    await stage.settle()
    await stage.look()
    assert not [request for request in stage.requests if request.endswith("/pods")]
    await stage.work_off()
    await stage.look()
    assert len([request for request in stage.requests if request.endswith("/pods")]) == 1


async def test_a_bug_is_shown_where_the_user_looks_and_goes_with_its_cause(stage, monkeypatch):
    await stage.apply(a_training())
    await stage.settle()

    def broken(*_):
        raise OverflowError("int too large to convert to float")

    with monkeypatch.context() as bug:
        bug.setattr("fedoperator.controller.reconcile.decide", broken)
        with pytest.raises(OverflowError):
            await stage.look()
        status = await stage.status()
        assert (status["phase"], status["reason"]) == ("Blocked", "InternalError")
        assert "OverflowError" in status["message"]
    await stage.settle()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Pending", "")


async def test_parameters_that_no_container_can_be_given_block_in_one_sentence(stage):
    training = a_training()
    training["spec"]["parameters"] = {"text": "x" * 40_000}
    await stage.apply(training)
    await stage.settle()
    status = await stage.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "InvalidSpec")
    assert status["message"].startswith("spec.parameters: ")
    assert not await stage.jobs()


async def test_a_job_that_the_list_does_not_show_does_not_keep_the_operator_busy(stage):
    """A user has removed a Job's label, so the operator's list lacks the Job, but the Job's name is
    taken."""
    await stage.apply(a_training())
    await stage.settle()
    (name,) = await stage.jobs()
    path = stage.path("jobs", name)
    job = await stage.api.request("GET", path)
    del job["metadata"]["labels"]["fedtrain.dev/training"]
    await stage.api.request("PUT", path, job)
    await stage.look()  # the operator finds the existing Job, and reconciles again at once
    await stage.settle()
    assert (await stage.status())["reason"] == "NameTaken"
    writes = stage.writes
    asked = await stage.look()
    assert stage.writes == writes
    assert asked.wake_at is not None
    assert asked.wake_at > stage.clock()


async def _in_round(stage, number):
    """Let Jobs succeed until the participants of round `number` have Jobs."""
    while (await stage.status()).get("round", 0) < number:
        await stage.work_off()
        await stage.settle()


async def test_records_are_read_once_and_again_after_a_while(stage):
    await stage.apply(a_training())
    await _in_round(stage, 1)
    await stage.look()  # reconcile again, because the last reconcile wrote objects
    reads = [f"GET {stage.path('federatedrounds', f'digits-{n:05}')}" for n in range(3)]

    def count():
        return sum(stage.tried[request] for request in reads)

    before = count()
    await stage.ready("digits-train-1-north-1")
    await stage.look()
    await stage.succeed("digits-train-1-north-1", None)
    await stage.look()
    north = (await stage.records())[1]["status"]["participants"][0]
    assert (north["state"], count()) == ("Reported", before)
    await stage.delete("federatedrounds", "digits-00000")
    stage.later(minutes=5)
    await stage.settle()
    assert count() > before


async def test_records_that_another_operator_has_changed_are_read_again(stage):
    """Right after the lease has a new holder, the old and the new operator may both believe that
    they hold the lease.
    """
    await stage.apply(a_training())
    await _in_round(stage, 1)
    old = stage.reconciler
    stage.restart()
    await stage.edit(suspend=True)
    await stage.settle()
    await stage.edit(suspend=False)
    await stage.settle()
    jobs = await stage.jobs()
    assert "digits-train-1-north-2" in jobs
    writes = stage.writes
    stage.reconciler = old
    await stage.look()
    assert stage.writes == writes
    assert (await stage.jobs()).keys() == jobs.keys()


async def test_a_service_is_asked_for_once_and_made_anew_after_a_while_or_a_restart(stage):
    await stage.apply(a_training(rounds=4))
    await _in_round(stage, 2)
    service, asked = stage.path("services", "digits-pods"), f"POST {stage.path('services')}"
    assert stage.tried[asked] == 1
    await stage.delete("services", "digits-pods")
    stage.later(minutes=5)
    await _in_round(stage, 3)
    await stage.api.request("GET", service)
    await stage.delete("services", "digits-pods")
    stage.restart()
    await _in_round(stage, 4)
    await stage.api.request("GET", service)


async def test_old_records_alone_cause_no_creation_and_no_deletion(stage):
    """Another operator may change a FederatedRound without changing the training's status, which
    only counts participants by state.
    """
    await stage.apply(a_training())
    await _in_round(stage, 1)
    await stage.look()
    paused = stage.reconciler
    stage.restart()
    await stage.gives_up("digits-train-1-north-1", "PodFailurePolicy", "has DisruptionTarget")
    version = (await stage.training())["metadata"]["resourceVersion"]
    await stage.settle()
    stage.later(seconds=10)
    await stage.settle()
    await stage.delete("jobs", "digits-train-1-north-1")
    assert (await stage.training())["metadata"]["resourceVersion"] == version
    jobs = await stage.jobs()
    assert "digits-train-1-north-2" in jobs
    stage.reconciler = paused
    with pytest.raises(errors.Conflict):
        await stage.look()
    await stage.settle()
    assert (await stage.jobs()).keys() == jobs.keys()


async def test_a_service_that_is_gone_comes_back_with_the_next_attempt(stage):
    """Without the Service, the pods of a participant cannot find each other, and no retry would
    help.
    """
    await stage.apply(a_training())
    await _in_round(stage, 1)
    await stage.delete("services", "digits-pods")
    await stage.fail("digits-train-1-north-1", 75, "RendezvousFailed", "no such name")
    await stage.settle()
    stage.later(seconds=10)
    await stage.settle()
    assert "digits-train-1-north-2" in await stage.jobs()
    await stage.api.request("GET", stage.path("services", "digits-pods"))
