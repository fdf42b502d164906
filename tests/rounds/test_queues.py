"""Tests spec.scheduling, and Jobs in a queue, whose waiting time does not count against
participants.
"""

import pytest

from fedoperator.resources import job_status, jobs
from fedoperator.resources.labels import ATTEMPT_LABEL
from fedoperator.rounds.observed import WorkloadState
from fedtrain.contract import Role
from tests.support.resources.pod_security import offences
from tests.support.resources.rendering import job_of, pod_of, training_of, workloads
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import a_cluster, a_training

QUEUED = {"scheduling": {"queueName": "team-a"}}
TWO_NODES = {"image": "digits", "command": ["torchrun", "train.py"], "nodes": 2}


def rendered(**spec):
    """The Job of each role, for a training with an evaluator and an imported model."""
    document = {
        "metadata": {"name": "digits"},
        "spec": {
            "rounds": 1,
            "trainer": TWO_NODES,
            "participants": [{"name": "north"}],
            "exchange": {"size": "1Gi"},
            **spec,
        },
    }
    return {made.key.role: job_of(made) for made in workloads(training_of(document))}


def test_every_job_stands_in_the_queue_and_begins_suspended():
    for role, job in rendered(**QUEUED).items():
        assert job["metadata"]["labels"]["kueue.x-k8s.io/queue-name"] == "team-a", role
        assert job["spec"]["suspend"] is True
        pod = pod_of(job)
        assert "kueue.x-k8s.io/queue-name" not in pod["metadata"]["labels"]


def test_without_a_queue_jobs_have_no_suspend_field():
    for job in rendered().values():
        assert "suspend" not in job["spec"]
        assert not any(label.startswith("kueue") for label in job["metadata"]["labels"])


def test_priority_and_scheduler_are_usual_and_a_trainer_has_its_own():
    usual = {"priorityClassName": "low", "schedulerName": "mine"}
    trainer = {**TWO_NODES, "priorityClassName": "high"}
    found = rendered(scheduling=usual, trainer=trainer)
    specs = {role: job["spec"]["template"]["spec"] for role, job in found.items()}
    assert specs[Role.AGGREGATE]["priorityClassName"] == "low"
    assert specs[Role.PREPARE]["schedulerName"] == "mine"
    assert specs[Role.TRAIN]["priorityClassName"] == "high"
    assert specs[Role.TRAIN]["schedulerName"] == "mine"
    assert "queueName" not in specs[Role.PREPARE]


@pytest.mark.parametrize("mode", ["Required", "Preferred"])
def test_pods_of_one_attempt_attract_each_other(mode):
    trainer = {**TWO_NODES, "topology": {"key": "rack", "mode": mode}}
    job = rendered(trainer=trainer)[Role.TRAIN]
    (kind, terms), *others = job["spec"]["template"]["spec"]["affinity"]["podAffinity"].items()
    assert not others
    assert kind == f"{mode.lower()}DuringSchedulingIgnoredDuringExecution"
    term = terms[0] if mode == "Required" else terms[0]["podAffinityTerm"]
    assert term["topologyKey"] == "rack"
    labels = term["labelSelector"]["matchLabels"]
    assert labels == job["spec"]["template"]["metadata"]["labels"]
    assert labels[ATTEMPT_LABEL] == "1"
    assert list(offences(pod_of(job))) == []


@pytest.mark.parametrize("mode", ["Required", "Preferred"])
def test_kueue_is_asked_by_its_annotation(mode):
    topology = {"key": "rack", "mode": mode, "by": "Queue"}
    found = rendered(trainer={**TWO_NODES, "topology": topology}, **QUEUED)
    template = found[Role.TRAIN]["spec"]["template"]
    name = f"kueue.x-k8s.io/podset-{mode.lower()}-topology"
    assert template["metadata"]["annotations"] == {name: "rack"}
    assert "affinity" not in template["spec"]
    assert "annotations" not in found[Role.AGGREGATE]["spec"]["template"]["metadata"]


def test_one_pod_is_near_itself():
    trainer = {**TWO_NODES, "nodes": 1, "topology": {"key": "rack"}}
    assert "affinity" not in rendered(trainer=trainer)[Role.TRAIN]["spec"]["template"]["spec"]


def a_job(**changes):
    made = next(w for w in workloads(a_training()) if w.key.role is Role.TRAIN)
    job = jobs.build_job(made, "controller")
    job["metadata"] |= {"uid": "u", "creationTimestamp": "2026-01-01T00:00:00Z"}
    job["spec"] |= changes.pop("spec", {})
    return {**job, **changes}


def test_a_suspended_job_is_queued_whatever_its_pods_still_are():
    seen = job_status.read_job(a_job(spec={"suspend": True}, status={"ready": 1, "active": 1}))
    assert (seen.state, seen.queued) == (WorkloadState.PENDING, True)
    assert seen.problem.reason == "JobSuspended"


def test_a_job_that_is_over_is_over_although_it_is_suspended():
    failed = {"type": "Failed", "status": "True", "reason": "BackoffLimitExceeded"}
    seen = job_status.read_job(a_job(spec={"suspend": True}, status={"conditions": [failed]}))
    assert (seen.state, seen.queued) == (WorkloadState.FAILED, False)


def test_a_queued_participant_is_shown_so_and_no_clock_runs():
    cluster = a_cluster(quorum={"minimum": 3, "deadline": "10m"}).in_round(1)
    north = cluster.task("north")
    cluster.mark_queued(north)
    cluster.advance_time(hours=5)
    cluster.settle()
    seen = cluster.participant("north")
    assert (seen.state, seen.reason) == ("Invited", "Queued")
    assert "team-a" in seen.message
    assert seen.started_at is None


def test_an_eviction_is_no_failure_and_the_clock_starts_over():
    cluster = a_cluster(quorum={"minimum": 3, "deadline": "10m"}, retries=0).in_round(1)
    north = cluster.task("north")
    cluster.mark_ready(north)
    cluster.settle()
    cluster.advance_time(minutes=9)
    cluster.mark_queued(north)
    cluster.settle()
    assert cluster.participant("north").state == "Invited"
    cluster.advance_time(hours=2)
    cluster.mark_ready(north)
    cluster.settle()
    seen = cluster.participant("north")
    assert (seen.state, seen.attempt, seen.failures) == ("Running", north.attempt, 0)
    cluster.advance_time(minutes=9)
    cluster.settle()
    assert cluster.participant("north").state == "Running"
    cluster.succeed(north)
    cluster.settle()
    assert cluster.participant("north").state == "Reported"


def test_who_is_admitted_one_after_the_other_blocks_no_round_in_between():
    """The queue admits one Job at a time; a phase Blocked between two admissions would only worry
    the user.
    """
    cluster = a_cluster(4, quorum={"minimum": 1}, rounds=1).in_round(1)
    queued = cluster.active_tasks(Role.TRAIN)
    for identity in queued:
        cluster.mark_queued(identity)
    phases = [cluster.settle().training.status.phase]
    for identity in queued:
        cluster.mark_ready(identity)
        phases.append(cluster.settle().training.status.phase)
        assert cluster.training.status.reason == ""
        cluster.succeed(identity)
        phases.append(cluster.settle().training.status.phase)
        assert cluster.training.status.reason == ("Queued" if identity != queued[-1] else "")
    assert phases == ["Blocked", *["Training"] * 7, "Aggregating"]


def test_a_resident_pod_evicted_during_its_first_task_is_not_late():
    """In some namespaces, every Job gets a queue, also the Jobs of resident pods. The hub has a
    report on the evicted Job's task, but no result.
    """
    cluster = a_resident_cluster(quorum={"minimum": 3, "deadline": "10m"}, retries=0).in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.settle()
    north = cluster.task("north")
    before = cluster.jobs[north].uid
    cluster.mark_queued(north)
    cluster.settle()
    seen = cluster.participant("north")
    assert (seen.state, seen.reason, seen.started_at) == ("Invited", "Queued", None)
    for other in ("south", "east"):
        cluster.succeed(cluster.task(other))
    cluster.settle().advance_time(minutes=9)
    cluster.mark_ready(north)
    cluster.settle().advance_time(minutes=9)
    cluster.settle()
    seen = cluster.participant("north")
    assert (seen.state, seen.attempt) == ("Running", north.attempt)
    assert cluster.jobs[north].uid == before
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_resident_pod_evicted_later_is_recreated_for_its_current_task():
    """The new pods of an evicted Job would begin again with the Job's first task, which is of an
    earlier round.
    """
    cluster = a_resident_cluster(quorum={"minimum": 3, "deadline": "10m"}, retries=0).in_round(2)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.settle()
    north = cluster.task("north")
    cluster.mark_queued(cluster.job_for(north))
    cluster.settle().advance_time(minutes=1)
    cluster.settle()
    assert [i for i in cluster.resident_jobs() if i.participant == "north"] == [north]
    seen = cluster.participant("north")
    assert (seen.state, seen.attempt, seen.failures) == ("Invited", north.attempt, 0)
    assert cluster.run_to_end().training.status.phase == "Succeeded"
