"""spec.output: the training succeeds once its model is written, but nobody else waits for that."""

import json

import pytest

from fedoperator.api.validation.validate import check_training
from fedoperator.protocol.announcement import Announcement
from fedoperator.resources import jobs
from fedoperator.rounds.model import continuation
from fedoperator.rounds.observed import Failure
from fedtrain import contract
from fedtrain.contract import Role
from tests.support.resources.pod_security import offences
from tests.support.resources.rendering import pod_of
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import a_cluster, a_spec, sealed, with_a_budget

OUTPUT = {"output": {"claimName": "models"}}
ADAPTERS = {"adapters": {"aggregation": "Factors", "rank": 4}}
MERGED = {"output": {"claimName": "models", "merge": True}, **ADAPTERS}


def exporting(cluster):
    """Let all tasks succeed until the output has a Job, and return that Job's key."""
    for _ in range(100):
        found = cluster.settle().active_tasks(Role.OUTPUT)
        if found and cluster.training.status.output is not None:
            return found[0]
        cluster.succeed_all().advance_time(seconds=1)
    raise AssertionError(f"no output begins: {cluster.training.status}")


def list_true(cluster) -> list[str]:
    return [one.type for one in cluster.training.status.conditions if one.status == "True"]


def test_complete_waits_for_the_output_and_the_status_names_its_place():
    cluster = a_cluster(rounds=2, evaluation={}, **OUTPUT)
    key = exporting(cluster)
    status, task = cluster.training.status, cluster.workloads[key].task
    assert (status.phase, status.finished_at, list_true(cluster)) == ("Exporting", None, [])
    assert (task.model.digest, task.card.metrics) == (status.global_model.digest, {"accuracy": 0.2})
    assert contract.decode_task(contract.encode_task(task)) == task

    cluster.succeed(key)
    status = cluster.settle().training.status
    assert (status.phase, status.reason, list_true(cluster)) == (
        "Succeeded",
        "AllRoundsDone",
        ["Complete"],
    )
    assert (status.output.claim_name, status.output.path) == ("models", "digits")
    assert [event.reason for event in cluster.events[-2:]] == ["Exporting", "Succeeded"]


def test_resident_pods_stop_while_the_output_is_blocked():
    cluster = a_resident_cluster(rounds=1, **OUTPUT)
    cluster.fail_to_start(key := exporting(cluster), "ClaimMissing")
    assert cluster.reconcile().shutdown
    cluster.advance_time(seconds=61)
    assert cluster.settle().active_tasks() == [key]
    assert cluster.training.status.reason == "ClaimMissing"


def test_sites_and_later_trainings_get_the_model_while_the_output_is_blocked():
    cluster = a_cluster(rounds=1, **OUTPUT)
    cluster.fail(exporting(cluster), Failure.FREE, "OutputFull")
    assert cluster.settle().training.status.phase == "Blocked"
    assert continuation.find_problem(cluster.training.spec, cluster.training) is None
    announced = Announcement.from_training(cluster.training)
    assert (announced.phase, announced.reason, announced.model.round) == (
        "Succeeded",
        "AllRoundsDone",
        1,
    )
    assert announced == Announcement.from_training(cluster.run_to_end().training)


def test_a_full_volume_stays_blocked_through_its_retries_and_uses_up_none():
    cluster = a_cluster(rounds=1, retries=0, **OUTPUT)
    for _ in range(15):
        cluster.fail(exporting(cluster), Failure.FREE, "OutputFull")
        cluster.settle().advance_time(minutes=5)
        status = cluster.settle().training.status
        assert (status.phase, status.reason) == ("Blocked", "OutputFull")
    assert sum(key.role is Role.OUTPUT and key.round == 1 for key in cluster.jobs) == 11
    assert cluster.run_to_end().training.status.phase == "Succeeded"
    assert cluster.round().status.output.failures == 0


def test_an_edit_restarts_the_output_but_never_the_rounds():
    cluster = a_cluster(rounds=1, **OUTPUT)
    cluster.succeed(first := exporting(cluster))  # the operator has not seen that yet
    cluster.edit_spec(rounds=5, output={"claimName": "other", "path": "a/b/"})
    second = exporting(cluster)
    assert (second.attempt, cluster.workloads[second].task.path) == (first.attempt + 1, "a/b")
    assert cluster.events[-1].reason == "RoundsEnded"
    status = cluster.run_to_end().training.status
    assert (status.round, status.output.claim_name, status.output.path) == (1, "other", "a/b")


def test_removing_the_output_lets_the_training_succeed_without_one():
    cluster = a_cluster(rounds=1, **OUTPUT)
    exporting(cluster)
    status = cluster.edit_spec(output=None).settle().training.status
    assert (status.phase, status.output, status.message) == ("Succeeded", None, "1 round published")
    assert not cluster.active_tasks()


def test_a_suspension_stops_the_output_until_the_training_resumes():
    cluster = a_cluster(rounds=1, **OUTPUT)
    exporting(cluster)
    assert cluster.edit_spec(suspend=True).settle().training.status.phase == "Suspended"
    assert not cluster.active_tasks()
    assert cluster.edit_spec(suspend=False).run_to_end().training.status.output.path == "digits"


def test_a_training_that_has_spent_its_budget_writes_its_last_model():
    cluster = with_a_budget(a_cluster(rounds=5, **OUTPUT))
    task = cluster.workloads[exporting(cluster)].task
    assert (task.model.path, task.card.privacy[:17]) == ("global/2/1", "at most epsilon 3")
    assert cluster.run_to_end().training.status.reason == "BudgetSpent"


def test_a_failed_training_writes_nothing():
    cluster = a_cluster(1, quorum={"onMiss": "Fail"}, retries=0, **OUTPUT).in_round(2)
    cluster.fail(cluster.task("north"))
    status = cluster.settle().training.status
    assert (status.phase, status.output, cluster.active_tasks()) == ("Failed", None, [])


@pytest.mark.parametrize("writes", range(4))
def test_a_crash_as_the_output_begins_changes_nothing(writes):
    cluster = a_cluster(rounds=1, **OUTPUT).in_round(1).succeed_all()
    cluster.succeed(*cluster.active_tasks(Role.AGGREGATE))
    cluster.reconcile(crash_after=writes)
    assert cluster.run_to_end().training.status.phase == "Succeeded"
    assert [key.attempt for key in cluster.created if key.role is Role.OUTPUT and key.round] == [1]


def render(**spec) -> dict:
    cluster = a_cluster(rounds=1, **spec)
    return pod_of(jobs.build_job(cluster.workloads[exporting(cluster)], "controller"))


def list_mounts(pod: dict) -> set[tuple]:
    """The source, the folder in it, and whether it is writable, for each mount but /tmp."""
    sources = {one["name"]: one for one in pod["spec"]["volumes"]}
    return {
        (
            sources[one["name"]]["persistentVolumeClaim"]["claimName"],
            one.get("subPath"),
            not one.get("readOnly"),
        )
        for one in pod["spec"]["containers"][0]["volumeMounts"]
        if one["name"] != "tmp"
    }


@pytest.mark.promise
@pytest.mark.parametrize("merge", [False, True])
def test_the_job_mounts_no_data_scratch_identity_or_update(merge):
    spec = sealed(3, output={"claimName": "models", "merge": merge})
    for one in spec["participants"]:
        one |= {"data": {"claimName": f"data-{one['name']}"}}
        one |= {"base": {"claimName": f"data-{one['name']}", "path": "llama"}}
    volume = {"name": "more", "mountPath": "/more", "secret": {"secretName": "more"}}
    spec["trainer"] = {"image": "digits", "command": ["train"], "volumes": [volume]}
    pod = render(model={"base": {"claimName": "base"}}, **spec)
    assert list_mounts(pod) == {
        ("exchange", "digits-1a2b3c4d/global/1", False),
        ("data-north", "llama", False),
        ("models", None, True),
    }
    assert len(pod["spec"]["volumes"]) == 4
    assert list(offences(pod)) == []


def test_only_a_merge_runs_in_the_trainers_image_and_it_gets_no_gpu():
    trainer = {"image": "digits", "command": ["train"], "imagePullSecrets": [{"name": "own"}]}
    trainer["resources"] = {"limits": {"nvidia.com/gpu": 8}}
    spec = {"trainer": trainer, "model": {"base": {"hub": "org/model"}}}
    plain, merged = render(**spec, **OUTPUT, **ADAPTERS), render(**spec, **MERGED)
    assert [pod["spec"]["containers"][0]["image"] for pod in (plain, merged)] == [
        "controller",
        "digits",
    ]
    assert merged["spec"]["imagePullSecrets"] == [{"name": "own"}]
    assert "nvidia" not in json.dumps(merged)
    assert list_mounts(merged) - list_mounts(plain) == {
        ("exchange", "digits-1a2b3c4d/base/hub", False)
    }


@pytest.mark.promise
@pytest.mark.parametrize(
    ("claim", "base", "field"),
    [
        ("notes", {"claimName": "base"}, "spec.output.claimName"),
        ("state", {"claimName": "base"}, "spec.output.claimName"),
        ("images", {"claimName": "base"}, "spec.output.claimName"),
        ("exchange", {"claimName": "base"}, "spec.output.claimName"),
        ("models", {"claimName": "notes"}, "spec.output"),
        ("models", {"claimName": "notes", "path": "study/"}, "spec.output"),
        ("models", {"claimName": "images", "path": "scans"}, "spec.output"),
    ],
)
def test_an_output_that_would_mount_private_files_is_refused(claim, base, field):
    north = {"name": "north", "data": {"claimName": "notes", "subPath": "study/data"}}
    images = {"name": "images", "mountPath": "/images", "subPath": "scans"}
    images["persistentVolumeClaim"] = {"claimName": "images"}
    north |= {"scratch": {"claimName": "state"}, "trainer": {"volumes": [images]}}
    spec = a_spec([north], output={"claimName": claim}, model={"base": base})
    head = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    problems = check_training(None, {**head, "metadata": {"name": "digits"}, "spec": spec})
    assert [problem.field for problem in problems] == [field]
