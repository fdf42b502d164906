"""Tests spec.scheduling, and Jobs in a queue, whose waiting time does not count against
participants.
"""

import pytest

from fedoperator.api.pod_defaults import BUILT_IN, NO_SIDECAR_LABELS
from fedoperator.resources import job_status, jobs, queue_status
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
    assert labels | NO_SIDECAR_LABELS == job["spec"]["template"]["metadata"]["labels"]
    assert labels[ATTEMPT_LABEL] == "1"
    assert list(offences(pod_of(job))) == []


@pytest.mark.parametrize("mode", ["Required", "Preferred"])
def test_kueue_is_asked_by_its_annotation(mode):
    topology = {"key": "rack", "mode": mode, "by": "Queue"}
    found = rendered(trainer={**TWO_NODES, "topology": topology}, **QUEUED)
    template = found[Role.TRAIN]["spec"]["template"]
    name = f"kueue.x-k8s.io/podset-{mode.lower()}-topology"
    opt_outs = BUILT_IN.build_annotations(is_strict=True)
    assert template["metadata"]["annotations"] == {name: "rack"} | opt_outs
    assert "affinity" not in template["spec"]
    assert found[Role.AGGREGATE]["spec"]["template"]["metadata"]["annotations"] == opt_outs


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
    assert phases == [*["Training"] * 8, "Aggregating"]


def train_in_turn(cluster, wait) -> None:
    """Run a round with room for one participant. `wait` makes a Job wait for that room."""
    tasks = cluster.active_tasks(Role.TRAIN)
    for identity in tasks:
        wait(identity)
    for identity in tasks:
        cluster.settle().admit(identity)
        cluster.settle().advance_time(seconds=20)
        cluster.settle().mark_ready(identity)
        cluster.settle().advance_time(seconds=25)
        cluster.settle().succeed(identity)
        cluster.settle()


@pytest.mark.parametrize("waits_for", ["Kueue", "Unschedulable", "FailedCreate"])
def test_no_update_is_lost_if_there_is_room_for_one_participant_at_a_time(waits_for):
    cluster = a_cluster(4, quorum={"minimum": 1, "deadline": "30s"}, rounds=1).in_round(1)
    if waits_for == "Kueue":
        train_in_turn(cluster, cluster.mark_queued)
    else:
        train_in_turn(cluster, lambda identity: cluster.fail_to_start(identity, waits_for))
    assert cluster.run_to_end().round(1).status.accepted == "4/4"


def test_a_participant_waits_for_the_jobs_of_others_for_as_long_as_they_take():
    cluster = a_cluster(2, quorum={"minimum": 1, "deadline": "30s"}).in_round(1)
    south = cluster.task("south")
    cluster.mark_queued(south)
    cluster.succeed(cluster.task("north"))
    cluster.settle().advance_time(hours=9)
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Training", "Queued")
    assert "team-a" in status.message

    cluster.admit(south)
    cluster.fail_to_start(south)
    cluster.settle().advance_time(seconds=29)
    assert cluster.settle().participant("south", 1).state == "Invited"
    cluster.advance_time(seconds=1)
    assert cluster.settle().participant("south", 1).state == "Late"


def test_a_participant_that_fits_on_no_node_is_late_once_the_others_have_ended():
    cluster = a_cluster(2, quorum={"minimum": 1, "deadline": "30s"}, rounds=1).in_round(1)
    cluster.fail_to_start(cluster.task("south"), "Unschedulable")
    cluster.succeed(cluster.task("north"))
    cluster.settle().advance_time(seconds=30)
    assert cluster.settle().participant("south").state == "Late"


def test_waiting_in_a_queue_neither_blocks_nor_warns_at_any_stage():
    cluster, phases = a_cluster(quorum={"minimum": 3}, rounds=1, evaluation={}, **QUEUED), set()
    while not cluster.settle().training.status.terminal:
        tasks = cluster.active_tasks()
        for identity in tasks:
            cluster.mark_queued(identity)
        assert cluster.settle().training.status.reason == "Queued"
        phases.add(cluster.training.status.phase)
        cluster.mark_ready(tasks[0])
        phases.add(cluster.settle().training.status.phase)
        cluster.succeed(tasks[0])
    assert phases == {"Pending", "Initialising", "Training", "Aggregating", "Evaluating"}
    assert not [event for event in cluster.events if event.warning]


def test_a_job_that_kueue_cannot_admit_blocks_and_is_never_late():
    cluster = a_cluster(quorum={"minimum": 1, "deadline": "30s"}).in_round(1)
    for name in ("south", "east"):
        cluster.mark_queued(cluster.task(name))
    cluster.fail_to_start(cluster.task("south"), "Inadmissible")
    cluster.succeed(cluster.task("north"))
    cluster.settle().advance_time(hours=1)
    status = cluster.settle().training.status
    assert (status.phase, status.reason, status.round) == ("Blocked", "Inadmissible", 1)


def test_the_last_message_counts_the_updates_that_were_lost():
    cluster = a_cluster(quorum={"minimum": 1}, retries=0)
    for number in (1, 3):
        cluster.in_round(number).fail(cluster.task("south"))
    status = cluster.run_to_end().training.status
    assert status.lost_updates == 2
    assert (
        status.message
        == "Succeeded without south at the end: 3 rounds published; 2 updates were lost"
    )


def list_resident(cluster):
    return [key for key, job in cluster.jobs.items() if job.resident]


def assert_finishes_per_round(cluster) -> None:
    status = cluster.run_to_end().training.status
    assert (status.phase, status.pods) == ("Succeeded", "PerRound")
    assert not list_resident(cluster)
    assert [event.reason for event in cluster.events].count("ResidentPodsDisabled") == 1
    for number in (1, 2, 3):
        attempts = [(p.state, p.attempt) for p in cluster.round(number).status.participants]
        assert attempts == [("Accepted", 1)] * 3


def test_a_resident_training_with_a_queue_never_gets_resident_pods():
    cluster = a_resident_cluster(**QUEUED)
    assert_finishes_per_round(cluster)
    assert not any(workload.resident for workload in cluster.workloads.values())


def test_a_resident_training_whose_hub_a_default_queue_captures_continues_per_round():
    cluster = a_resident_cluster().settle()
    (hub,) = list_resident(cluster)
    cluster.mark_queued(hub)
    assert_finishes_per_round(cluster)


def test_a_training_that_gives_up_resident_pods_does_not_wait_for_a_lost_hub():
    cluster = a_resident_cluster().settle().succeed_all(Role.PREPARE)
    init = cluster.task("north", Role.INIT)
    cluster.mark_queued(init)
    cluster.admit(init)
    cluster.succeed(init)
    del cluster.jobs[cluster.hub]

    plan = cluster.reconcile()

    assert [workload.key.role for workload in plan.create] == [Role.TRAIN] * 3
    assert cluster.round(0).status.prepare.state == "Reported"
    assert_finishes_per_round(cluster)


def test_resident_pods_finish_their_tasks_before_they_make_room_for_a_queued_one():
    cluster = a_resident_cluster(quorum={"minimum": 3, "deadline": "10m"}, retries=0).in_round(1)
    north, south, east = map(cluster.task, ("north", "south", "east"))
    cluster.mark_ready(north)
    cluster.mark_ready(south)
    cluster.settle().mark_queued(east)
    cluster.settle().succeed(north)
    assert cluster.settle().training.status.pods is None
    cluster.succeed(south)
    assert not list_resident(cluster.settle())
    assert cluster.active_tasks() == [east]
    assert_finishes_per_round(cluster)


def test_a_resident_pod_that_is_evicted_in_a_later_round_loses_no_attempt():
    """The new pods of an evicted Job would begin again with the Job's first task."""
    cluster = a_resident_cluster(quorum={"minimum": 3, "deadline": "10m"}, retries=0).in_round(2)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    north = cluster.settle().task("north")
    cluster.mark_queued(cluster.job_for(north))
    cluster.settle().advance_time(minutes=1)
    cluster.settle()
    assert [i for i in cluster.resident_jobs() if i.participant == "north"] == [north]
    cluster.mark_queued(north)
    assert_finishes_per_round(cluster)


def a_workload(reason: str, message: str) -> dict:
    condition = {"type": "QuotaReserved", "status": "False", "reason": reason, "message": message}
    return {"status": {"conditions": [condition]}}


@pytest.mark.parametrize(
    ("workloads", "reason", "quoted"),
    [
        ([a_workload("Inadmissible", "LocalQueue qq doesn't exist")], "Inadmissible", "qq doesn't"),
        ([a_workload("Pending", "8Gi > maximum capacity (4Gi)")], "Queued", "maximum capacity"),
        (
            [{"status": {"admissionChecks": [{"name": "nodes", "state": "Pending"}]}}],
            "Queued",
            "nodes",
        ),
        ([{}], "Queued", "team-a"),
        (None, "Queued", "team-a"),
        ([], "Inadmissible", "no Workload"),
    ],
)
def test_a_waiting_job_quotes_its_workload(workloads, reason, quoted):
    job = a_job(spec={"suspend": True})
    job["metadata"]["labels"]["kueue.x-k8s.io/queue-name"] = "team-a"
    problem = queue_status.apply_workloads(job_status.read_job(job), workloads).problem
    assert problem.reason == reason
    assert quoted in problem.message


@pytest.mark.parametrize("end", ["fails", "is late"])
def test_a_participant_that_ends_badly_leaves_the_next_one_a_whole_deadline(end):
    cluster = a_cluster(quorum={"minimum": 1, "deadline": "30s"}, retries=0).in_round(1)
    north, south, east = map(cluster.task, ("north", "south", "east"))
    cluster.fail_to_start(south, "Unschedulable")
    cluster.succeed(east)
    cluster.settle().advance_time(seconds=10)
    cluster.mark_ready(north)
    cluster.settle().advance_time(seconds=30 if end == "is late" else 25)
    if end == "fails":
        cluster.fail(north)
    cluster.settle().advance_time(seconds=29)
    assert cluster.settle().participant("south", 1).state == "Invited"
    cluster.advance_time(seconds=1)
    assert cluster.settle().participant("south", 1).state == "Late"


def test_giving_up_resident_pods_warns_if_an_optimizer_would_have_been_kept_in_them():
    cluster = a_resident_cluster(optimizerState="Keep", **QUEUED).settle()
    (event,) = (event for event in cluster.events if event.reason == "ResidentPodsDisabled")
    assert event.warning
    assert "north" in event.message
