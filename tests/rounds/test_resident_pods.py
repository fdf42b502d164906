"""Resident pods are created once, stay while they have tasks, and are deleted when idle."""

from dataclasses import replace

from fedoperator.rounds.jobs.resident_pods import (
    RECONNECT_WINDOW,
    SHUTDOWN_GRACE,
    find_jobs,
    reconnect_deadline,
)
from fedoperator.rounds.observed import (
    AttemptKey,
    Failure,
    HubReport,
    Observed,
    ResidentJob,
    WorkloadState,
)
from fedoperator.rounds.workloads import JOB_TIME_LIMIT
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import ResidentCluster, a_resident_cluster


def trained(cluster: ResidentCluster) -> list[str]:
    """The names of the Jobs that the operator made for participants."""
    return [w.name for i, w in cluster.workloads.items() if i.role in (Role.TRAIN, Role.EVALUATE)]


def staying(cluster: ResidentCluster, seen: Observed | None = None) -> dict[str, ResidentJob]:
    return find_jobs(cluster.training.spec, seen or cluster.observed(), cluster.now)


def test_a_participant_has_one_job_for_all_its_rounds_and_evaluations():
    cluster = a_resident_cluster(rounds=4, evaluation={"by": "Participants"}).run_to_end()
    assert cluster.training.status.phase == "Succeeded"
    assert sorted(trained(cluster)) == [f"digits-train-1-{n}-1" for n in ("east", "north", "south")]
    assert [i.role for i in cluster.workloads].count(Role.PREPARE) == 1
    assert Role.AGGREGATE not in {i.role for i in cluster.workloads}, "the hub does it"


def test_the_init_pod_is_not_resident_because_it_has_more_write_access():
    cluster = a_resident_cluster().in_round(1)
    assert {w.resident for i, w in cluster.workloads.items() if i.role is Role.INIT} == {False}


def test_shards_have_jobs_of_their_own():
    cluster = a_resident_cluster(rounds=2, aggregation={"shards": 3}).run_to_end()
    assert {i.round for i in cluster.workloads if i.role is Role.AGGREGATE} == {1, 2}


def test_a_resident_pod_that_dies_is_recreated_and_the_others_keep_running():
    cluster = a_resident_cluster(rounds=3).in_round(2)
    before = set(cluster.resident_jobs())
    cluster.fail(cluster.task("north"), Failure.COUNTED, "OOMKilled")
    cluster.settle().advance_time(minutes=1)
    cluster.settle()
    after = set(cluster.resident_jobs())
    assert {i.participant for i in before - after} == {"north"}
    assert {(i.participant, i.round, i.attempt) for i in after - before} == {("north", 2, 2)}
    assert cluster.participant("north").failures == 1
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_hub_that_dies_is_recreated_and_no_other_pod_is():
    cluster = a_resident_cluster(rounds=3).in_round(2)
    before = set(cluster.resident_jobs())
    cluster._fail_job(cluster.hub, Failure.FREE, None)
    cluster.settle().advance_time(minutes=1)
    cluster.settle()
    for identity in cluster.active_tasks(Role.PREPARE):
        cluster.succeed(identity)
    cluster.settle()
    assert cluster.hub is not None
    assert set(cluster.resident_jobs()) == before
    assert {p.failures for p in cluster.round().status.participants} == {0}
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_participant_says_nothing_of_preparations():
    """If the operator trusted a reported attempt number that is too long for a label, it could
    create no new hub.
    """
    cluster = a_resident_cluster(rounds=3).in_round(1)
    lie = AttemptKey(Role.PREPARE, 2, "north", 10**70)
    cluster.reports[lie] = HubReport(
        key=lie, job_uid="of nobody", state=WorkloadState.SUCCEEDED, since=cluster.now
    )
    cluster.in_round(2)
    assert lie in cluster.reports
    assert cluster.round().status.prepare is None
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_an_aggregation_that_dies_with_the_hub_is_done_again_by_the_next():
    cluster = a_resident_cluster(rounds=1).in_round(1).succeed_all(Role.TRAIN)
    assert [i.attempt for i in cluster.active_tasks(Role.AGGREGATE)] == [1]
    cluster.mark_ready(cluster.active_tasks(Role.AGGREGATE)[0])
    cluster._fail_job(cluster.hub, Failure.FREE, None)
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_a_resident_pod_whose_task_is_no_longer_needed_is_replaced():
    cluster = a_resident_cluster(quorum={"minimum": 2, "deadline": "10m"}).in_round(2)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.settle()
    for name in ("south", "east"):
        cluster.succeed(cluster.task(name))
    cluster.settle()
    cluster.advance_time(minutes=11)
    cluster.settle()
    assert cluster.participant("north", 2).state == "Late"
    assert "north" not in {i.participant for i in cluster.resident_jobs()}
    assert {"south", "east"} <= {i.participant for i in cluster.resident_jobs()}


def test_an_idle_one_is_let_go_and_made_again_when_it_is_invited():
    cluster = a_resident_cluster(
        idleTimeout="5m", selection={"fraction": 0.4, "minimum": 2}
    ).in_round(1)
    first = {i.participant for i in cluster.active_tasks(Role.TRAIN)}
    for identity in cluster.active_tasks(Role.TRAIN)[:1]:
        cluster.succeed(identity)
    cluster.settle()
    assert cluster.released == set()
    cluster.advance_time(minutes=6)
    cluster.settle()
    idle = next(cluster.jobs[i] for i in cluster.resident_jobs() if i.participant == min(first))
    assert cluster.released == {idle.uid}


def test_removing_a_participant_ends_its_pod_and_suspend_ends_all():
    cluster = a_resident_cluster(4).in_round(2)
    cluster.edit_spec(participants=[{"name": n} for n in ("south", "east", "west")]).settle()
    assert "north" not in {i.participant for i in cluster.resident_jobs()}
    cluster.edit_spec(suspend=True).settle()
    assert [job for job in cluster.jobs.values() if not job.finished] == []
    cluster.edit_spec(suspend=False)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_suspend_ends_all_resident_pods_even_if_the_hub_is_unreachable():
    """After an upgrade, a hub of the previous version may be unreachable for the operator."""
    cluster = a_resident_cluster().in_round(2)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.succeed(cluster.task("north"))
    cluster.hub_unreachable = True
    cluster.edit_spec(suspend=True).settle()
    assert [job for job in cluster.jobs.values() if not job.finished] == []
    cluster.hub_unreachable = False
    cluster.edit_spec(suspend=False)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_after_the_end_they_have_a_minute_to_end_their_scripts():
    cluster = a_resident_cluster(rounds=1).in_round(1)
    while not cluster.training.status.terminal:
        cluster.succeed_all()
    assert {job.state for job in cluster.jobs.values() if job.resident} == {WorkloadState.READY}
    plan = cluster.reconcile()
    assert plan.shutdown
    assert plan.delete == ()
    cluster.advance_time(seconds=61)
    cluster.reconcile()
    assert [job for job in cluster.jobs.values() if not job.finished] == []


def test_pods_that_exit_after_the_hub_keep_their_logs():
    """A Job has no ready pod for a moment before it is complete, like one that has not started."""
    cluster = a_resident_cluster(rounds=1).in_round(1)
    while not cluster.training.status.terminal:
        cluster.succeed_all()
    for key in [cluster.hub, *cluster.resident_jobs()]:
        cluster.jobs[key] = replace(cluster.jobs[key], state=WorkloadState.PENDING)
    assert cluster.reconcile().delete == ()
    cluster.advance_time(seconds=61)
    cluster.reconcile()
    assert [job for job in cluster.jobs.values() if not job.finished] == []


def test_a_new_hub_without_reports_drops_no_participant():
    cluster = a_resident_cluster(rounds=3).in_round(2)
    before = set(cluster.resident_jobs())
    cluster.reports.clear()
    cluster.settle()
    assert set(cluster.resident_jobs()) == before


def test_a_hub_that_dies_while_all_train_for_themselves_is_made_again():
    cluster = a_resident_cluster(rounds=1, personalization={"fineTune": {}}).in_round(1)
    while not cluster.active_tasks(Role.PERSONALIZE):
        cluster.succeed_all()
    cluster._fail_job(cluster.hub, Failure.COUNTED, None)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_hub_that_dies_while_the_model_before_is_measured_is_made_again():
    cluster = a_resident_cluster(rounds=5, evaluation={"by": "north", "every": 2}).in_round(3)
    for role in (Role.TRAIN, Role.AGGREGATE):
        for identity in cluster.active_tasks(role):
            cluster.succeed(identity)
        cluster.settle()
    assert cluster.round(3).status.phase == "Published"
    assert {i.round for i in cluster.active_tasks(Role.EVALUATE)} == {2}
    cluster._fail_job(cluster.hub, Failure.FREE, None)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_recreated_resident_pod_does_not_answer_for_its_predecessors_task():
    cluster = a_resident_cluster().in_round(2)
    taken = cluster.task("north")
    carrier = cluster.job_for(taken)
    cluster.mark_ready(taken)
    again = replace(cluster.jobs[carrier], uid="another", state=WorkloadState.PENDING)
    cluster.jobs[carrier] = again
    assert staying(cluster)["north"].busy == carrier != taken
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_suspend_also_stops_the_preparation_of_the_previous_round():
    cluster = a_resident_cluster().in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.succeed(identity)
    cluster.settle()
    cluster._fail_job(cluster.hub, Failure.FREE, None)
    cluster.settle()
    cluster.mark_ready(cluster.task("", Role.PREPARE))
    cluster.settle()
    cluster.succeed(cluster.task("", Role.AGGREGATE))
    cluster.settle()
    assert cluster.training.status.round == 2
    assert cluster.round(1).status.prepare.is_open
    cluster.edit_spec(suspend=True).settle()
    assert [job for job in cluster.jobs.values() if not job.finished] == []
    cluster.edit_spec(suspend=False)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_who_says_to_be_the_hub_does_not_cost_it_its_place():
    cluster = a_resident_cluster(rounds=3).in_round(2)
    north = cluster.task("north")
    cluster.mark_ready(north)
    hub = cluster.hub
    assert hub is not None
    honest = cluster.observed().reports
    lie = replace(cluster.reports[north], job_uid=cluster.jobs[hub].uid)
    seen = replace(cluster.observed(), reports=(*honest, lie))
    assert staying(cluster, seen)[""].busy is None


def test_a_new_hub_gives_up_a_silent_running_task_at_a_known_time():
    cluster = a_resident_cluster(rounds=3).in_round(2)
    north = cluster.task("north")
    cluster.mark_ready(north)
    cluster.settle()
    heard = cluster.now
    silent = replace(cluster.observed(), reports=(), reports_since=heard)
    assert reconnect_deadline(staying(cluster, silent).values(), heard) == heard + RECONNECT_WINDOW
    assert reconnect_deadline(staying(cluster).values(), heard) is None


def test_an_aggregation_whose_hub_dies_while_suspended_waits_for_the_next():
    cluster = a_resident_cluster().in_round(1).succeed_all(Role.TRAIN)
    cluster.edit_spec(suspend=True).settle()
    assert cluster.training.status.phase == "Aggregating"
    cluster._fail_job(cluster.hub, Failure.FREE, None)
    assert cluster.settle().training.status.phase == "Suspended"
    cluster.edit_spec(suspend=False).run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_an_edited_evaluator_is_recreated_once_the_old_one_is_idle():
    judge = {"name": "judge", "data": {"claimName": "old"}}
    cluster = a_resident_cluster(rounds=4, evaluation={"evaluator": judge}).in_round(2)
    while not cluster.active_tasks(Role.EVALUATE):
        cluster.succeed_all(Role.TRAIN)
    busy = cluster.task("judge", Role.EVALUATE)
    cluster.mark_ready(busy)
    cluster.settle()
    new = {"name": "judge", "data": {"claimName": "new"}}
    cluster.edit_spec(evaluation={"evaluator": new}).settle()
    assert cluster.job_for(busy) is not None, "it ends what it does"
    assert cluster.run_to_end().training.status.phase == "Succeeded"
    made = [
        w.data.claim_name
        for i, w in cluster.workloads.items()
        if i.role is Role.EVALUATE and w.data
    ]
    assert made == ["old", "new"]


def test_an_edited_trainer_is_used_although_no_reconcile_saw_the_suspension():
    cluster = a_resident_cluster(rounds=3).in_round(2)
    cluster.edit_spec(suspend=True, trainer={"image": "newer", "command": ["torchrun", "train.py"]})
    cluster.edit_spec(suspend=False).run_to_end()
    images = [
        w.trainer.image for i, w in cluster.workloads.items() if i.role is Role.TRAIN and w.trainer
    ]
    assert images == ["digits"] * 3 + ["newer"] * 3


def test_no_resident_pod_runs_until_its_job_reaches_the_age_limit():
    cluster = a_resident_cluster(rounds=8, evaluation={"by": "Participants"}).in_round(1)
    while not cluster.training.status.terminal:
        cluster.succeed_all()
        ages = [cluster.now - job.created_at for job in cluster.jobs.values() if not job.finished]
        assert max(ages, default=JOB_TIME_LIMIT / 2) < JOB_TIME_LIMIT
        cluster.advance_time(days=1)
    assert cluster.training.status.phase == "Succeeded"


def test_a_training_that_is_often_suspended_gets_its_hub_as_soon_as_the_first_time():
    cluster = a_resident_cluster(rounds=3).in_round(1)
    for _ in range(9):
        cluster.edit_spec(suspend=True).settle()
        cluster.edit_spec(suspend=False).settle()
        cluster.advance_time(seconds=10)
        cluster.settle()
        assert cluster.active_tasks(Role.PREPARE)
        cluster.succeed_all(Role.PREPARE)


def test_a_pod_due_for_replacement_still_ends_its_script_with_the_training():
    """The operator replaces resident pods that are days old, or whose trainer was edited."""
    cluster = a_resident_cluster(rounds=1).in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.settle().advance_time(days=4)
    before = set(cluster.resident_jobs())
    while not cluster.training.status.terminal:
        cluster.succeed_all()
    cluster.reconcile()
    assert set(cluster.resident_jobs()) == before
    assert cluster.hub is not None, "nobody else could tell them"
    cluster.advance_time(seconds=61)
    cluster.reconcile()
    assert [job for job in cluster.jobs.values() if not job.finished] == []


def test_a_hub_that_is_edited_while_it_folds_for_the_last_time_says_goodbye():
    cluster = a_resident_cluster(rounds=1).in_round(1).succeed_all(Role.TRAIN)
    cluster.mark_ready(cluster.task("", Role.AGGREGATE))
    cluster.settle()
    hub = cluster.hub
    cluster.edit_spec(aggregation={"resources": {"requests": {"memory": "1Gi"}}}).settle()
    cluster.succeed(cluster.task("", Role.AGGREGATE))
    assert cluster.settle().training.status.phase == "Succeeded"
    assert cluster.hub == hub


def test_a_sharded_aggregation_is_not_sent_to_the_hub_after_shards_is_set_to_one():
    """If both shards and the hub aggregated in one attempt, they would write the model to the same
    path, in two formats.
    """
    cluster = (
        a_resident_cluster(rounds=2, aggregation={"shards": 2}).in_round(1).succeed_all(Role.TRAIN)
    )
    fold = cluster.task("", Role.AGGREGATE)
    cluster.mark_ready(fold)
    cluster.settle()
    cluster.edit_spec(aggregation={"shards": 1}).settle().advance_time(minutes=1)
    cluster.settle()
    for identity in cluster.active_tasks(Role.PREPARE):
        cluster.succeed(identity)
    cluster.settle()
    assert cluster.hub is not None
    assert fold not in cluster.hub_tasks
    cluster.succeed(fold)
    cluster.settle()
    assert cluster.round(1).status.global_model.path.endswith(".index.json")
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_one_that_is_let_go_has_a_minute_to_end_its_script():
    """A script may hang after its loop over rounds, and then would never take another task."""
    cluster = a_resident_cluster(rounds=3, idleTimeout="5m").in_round(1)
    north = cluster.task("north")
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.succeed(north)
    cluster.settle().advance_time(minutes=5)
    cluster.settle()
    assert cluster.released == {cluster.jobs[north].uid}
    assert not cluster.jobs[north].finished
    cluster.now += SHUTDOWN_GRACE
    cluster.settle()
    assert north not in cluster.jobs
    for role in (Role.TRAIN, Role.AGGREGATE):
        for identity in cluster.active_tasks(role):
            cluster.succeed(identity)
        cluster.settle()
    assert cluster.task("north") in cluster.jobs


def test_a_resident_pod_that_gets_a_task_in_time_stays_however_long_its_last_task_takes():
    """A script may save or evaluate a model for longer than `idleTimeout` after its submit."""
    cluster = a_resident_cluster(rounds=3, idleTimeout="5m").in_round(2)
    north = cluster.hub_tasks[cluster.task("north")].job_uid
    for _ in range(9):
        cluster.advance_time(minutes=1)
        cluster.settle()
    assert north in {job.uid for job in cluster.jobs.values()}
    assert north not in cluster.released
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_the_hub_stays_if_only_the_shards_of_the_aggregations_are_edited():
    cluster = a_resident_cluster().in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    hub = cluster.settle().hub
    assert hub is not None
    cluster.edit_spec(aggregation={"shards": 2}).settle()
    assert cluster.hub == hub
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_stopping_resident_pod_is_not_waited_for_even_if_it_is_needed_again():
    """A script that was told to stop has left its loop over rounds, and may hang for ever."""
    cluster = a_resident_cluster(rounds=3, idleTimeout="5m").in_round(1)
    north = cluster.task("north")
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.succeed(north)
    cluster.settle().advance_time(minutes=9)
    cluster.settle()
    uid = cluster.jobs[north].uid
    assert uid in cluster.released, "nobody looked for long, and it has its minute all the same"
    for role in (Role.TRAIN, Role.AGGREGATE):
        for identity in cluster.active_tasks(role):
            cluster.succeed(identity)
        cluster.settle()
    assert cluster.training.status.round == 2
    assert uid in {job.uid for job in cluster.jobs.values()}
    cluster.now += SHUTDOWN_GRACE
    cluster.settle()
    assert uid not in {job.uid for job in cluster.jobs.values()}
    assert cluster.run_to_end().training.status.phase == "Succeeded"
