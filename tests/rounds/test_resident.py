"""Resident pods are created once, stay while they have tasks, and are deleted when idle."""

from dataclasses import replace

from fedoperator.rounds.observed import AttemptKey, Failure, HubReport, Observed, WorkloadState
from fedoperator.rounds.resident_pods import (
    RECONNECT_WINDOW,
    SHUTDOWN_GRACE,
    ResidentJob,
    find_jobs,
    reconnect_deadline,
)
from fedoperator.rounds.workloads import JOB_TIME_LIMIT
from fedtrain.contract import Role
from tests.support.rounds.resident_world import ResidentWorld, a_resident_world


def trained(world: ResidentWorld) -> list[str]:
    """The names of the Jobs that the operator made for participants."""
    return [w.name for i, w in world.made.items() if i.role in (Role.TRAIN, Role.EVALUATE)]


def staying(world: ResidentWorld, seen: Observed | None = None) -> dict[str, ResidentJob]:
    return find_jobs(world.training.spec, seen or world.observed(), world.now)


def test_a_participant_has_one_job_for_all_its_rounds_and_evaluations():
    world = a_resident_world(rounds=4, evaluation={"by": "Participants"}).to_the_end()
    assert world.training.status.phase == "Succeeded"
    assert sorted(trained(world)) == [f"digits-train-1-{n}-1" for n in ("east", "north", "south")]
    assert [i.role for i in world.made].count(Role.PREPARE) == 1
    assert Role.AGGREGATE not in {i.role for i in world.made}, "the hub does it"


def test_the_initial_models_pod_does_not_stay_for_it_may_write_where_others_may_not():
    world = a_resident_world().in_round(1)
    assert {w.resident for i, w in world.made.items() if i.role is Role.INIT} == {False}


def test_shards_have_jobs_of_their_own():
    world = a_resident_world(rounds=2, aggregation={"shards": 3}).to_the_end()
    assert {i.round for i in world.made if i.role is Role.AGGREGATE} == {1, 2}


def test_one_who_dies_comes_back_and_the_others_stay():
    world = a_resident_world(rounds=3).in_round(2)
    before = set(world.carriers())
    world.fails(world.identity("north"), Failure.COUNTED, "OOMKilled")
    world.settle().passes(minutes=1)
    world.settle()
    after = set(world.carriers())
    assert {i.participant for i in before - after} == {"north"}
    assert {(i.participant, i.round, i.attempt) for i in after - before} == {("north", 2, 2)}
    assert world.participant("north").failures == 1
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_a_hub_that_dies_is_made_again_and_nobody_else_is():
    world = a_resident_world(rounds=3).in_round(2)
    before = set(world.carriers())
    world._dies(world.hub, Failure.FREE, None)
    world.settle().passes(minutes=1)
    world.settle()
    for identity in world.live(Role.PREPARE):
        world.succeeds(identity)
    world.settle()
    assert world.hub is not None
    assert set(world.carriers()) == before
    assert {p.failures for p in world.record().status.participants} == {0}
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_a_participant_says_nothing_of_preparations():
    """If the operator trusted a reported attempt number that is too long for a label, it could
    create no new hub.
    """
    world = a_resident_world(rounds=3).in_round(1)
    lie = AttemptKey(Role.PREPARE, 2, "north", 10**70)
    world.reports[lie] = HubReport(
        key=lie, job_uid="of nobody", state=WorkloadState.SUCCEEDED, since=world.now
    )
    world.in_round(2)
    assert lie in world.reports
    assert world.record().status.prepare is None
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_an_aggregation_that_dies_with_the_hub_is_done_again_by_the_next():
    world = a_resident_world(rounds=1).in_round(1).all_succeed(Role.TRAIN)
    assert [i.attempt for i in world.live(Role.AGGREGATE)] == [1]
    world.becomes_ready(world.live(Role.AGGREGATE)[0])
    world._dies(world.hub, Failure.FREE, None)
    world.to_the_end()
    assert world.training.status.phase == "Succeeded"


def test_work_that_nobody_waits_for_any_more_costs_its_doer_its_place():
    world = a_resident_world(quorum={"minimum": 2, "deadline": "10m"}).in_round(2)
    for identity in world.live(Role.TRAIN):
        world.becomes_ready(identity)
    world.settle()
    for name in ("south", "east"):
        world.succeeds(world.identity(name))
    world.settle()
    world.passes(minutes=11)
    world.settle()
    assert world.participant("north", 2).state == "Late"
    assert "north" not in {i.participant for i in world.carriers()}
    assert {"south", "east"} <= {i.participant for i in world.carriers()}


def test_an_idle_one_is_let_go_and_made_again_when_it_is_invited():
    world = a_resident_world(idleTimeout="5m", selection={"fraction": 0.4, "minimum": 2}).in_round(
        1
    )
    first = {i.participant for i in world.live(Role.TRAIN)}
    for identity in world.live(Role.TRAIN)[:1]:
        world.succeeds(identity)
    world.settle()
    assert world.released == set()
    world.passes(minutes=6)
    world.settle()
    idle = next(world.jobs[i] for i in world.carriers() if i.participant == min(first))
    assert world.released == {idle.uid}


def test_a_removed_participant_goes_and_suspend_sends_all_home():
    world = a_resident_world(4).in_round(2)
    world.edited(participants=[{"name": n} for n in ("south", "east", "west")]).settle()
    assert "north" not in {i.participant for i in world.carriers()}
    world.edited(suspend=True).settle()
    assert [job for job in world.jobs.values() if not job.finished] == []
    world.edited(suspend=False)
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_suspend_sends_all_home_though_nobody_reaches_the_hub():
    """After an upgrade, a hub of the previous version may be unreachable for the operator."""
    world = a_resident_world().in_round(2)
    for identity in world.live(Role.TRAIN):
        world.becomes_ready(identity)
    world.succeeds(world.identity("north"))
    world.is_cut = True
    world.edited(suspend=True).settle()
    assert [job for job in world.jobs.values() if not job.finished] == []
    world.is_cut = False
    world.edited(suspend=False)
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_after_the_end_they_have_a_minute_to_end_their_scripts():
    world = a_resident_world(rounds=1).in_round(1)
    while not world.training.status.terminal:
        world.all_succeed()
    assert {job.state for job in world.jobs.values() if job.resident} == {WorkloadState.READY}
    plan = world.look()
    assert plan.shutdown
    assert plan.delete == ()
    world.passes(seconds=61)
    world.look()
    assert [job for job in world.jobs.values() if not job.finished] == []


def test_a_new_hub_that_has_heard_of_nobody_yet_costs_nobody_its_place():
    world = a_resident_world(rounds=3).in_round(2)
    before = set(world.carriers())
    world.reports.clear()
    world.settle()
    assert set(world.carriers()) == before


def test_a_hub_that_dies_while_all_train_for_themselves_is_made_again():
    world = a_resident_world(rounds=1, personalization={"fineTune": {}}).in_round(1)
    while not world.live(Role.PERSONALIZE):
        world.all_succeed()
    world._dies(world.hub, Failure.COUNTED, None)
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_a_hub_that_dies_while_the_model_before_is_measured_is_made_again():
    world = a_resident_world(rounds=5, evaluation={"by": "north", "every": 2}).in_round(3)
    for role in (Role.TRAIN, Role.AGGREGATE):
        for identity in world.live(role):
            world.succeeds(identity)
        world.settle()
    assert world.record(3).status.phase == "Published"
    assert {i.round for i in world.live(Role.EVALUATE)} == {2}
    world._dies(world.hub, Failure.FREE, None)
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_one_that_is_made_again_under_its_old_name_does_not_answer_for_what_the_first_had_taken():
    world = a_resident_world().in_round(2)
    taken = world.identity("north")
    carrier = world.carrier(taken)
    world.becomes_ready(taken)
    again = replace(world.jobs[carrier], uid="another", state=WorkloadState.PENDING)
    world.jobs[carrier] = again
    assert staying(world)["north"].busy == carrier != taken
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_suspend_also_rests_the_preparation_of_the_round_before():
    world = a_resident_world().in_round(1)
    for identity in world.live(Role.TRAIN):
        world.succeeds(identity)
    world.settle()
    world._dies(world.hub, Failure.FREE, None)
    world.settle()
    world.becomes_ready(world.identity("", Role.PREPARE))
    world.settle()
    world.succeeds(world.identity("", Role.AGGREGATE))
    world.settle()
    assert world.training.status.round == 2
    assert world.record(1).status.prepare.is_open
    world.edited(suspend=True).settle()
    assert [job for job in world.jobs.values() if not job.finished] == []
    world.edited(suspend=False)
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_who_says_to_be_the_hub_does_not_cost_it_its_place():
    world = a_resident_world(rounds=3).in_round(2)
    north = world.identity("north")
    world.becomes_ready(north)
    hub = world.hub
    assert hub is not None
    honest = world.observed().reports
    lie = replace(world.reports[north], job_uid=world.jobs[hub].uid)
    seen = replace(world.observed(), reports=(*honest, lie))
    assert staying(world, seen)[""].busy is None


def test_a_new_hub_gives_up_who_runs_and_was_not_heard_of_at_a_moment_that_is_known():
    world = a_resident_world(rounds=3).in_round(2)
    north = world.identity("north")
    world.becomes_ready(north)
    world.settle()
    heard = world.now
    silent = replace(world.observed(), reports=(), reports_since=heard)
    assert reconnect_deadline(staying(world, silent).values(), heard) == heard + RECONNECT_WINDOW
    assert reconnect_deadline(staying(world).values(), heard) is None


def test_an_aggregation_whose_hub_dies_while_suspended_waits_for_the_next():
    world = a_resident_world().in_round(1).all_succeed(Role.TRAIN)
    world.edited(suspend=True).settle()
    assert world.training.status.phase == "Aggregating"
    world._dies(world.hub, Failure.FREE, None)
    assert world.settle().training.status.phase == "Suspended"
    world.edited(suspend=False).to_the_end()
    assert world.training.status.phase == "Succeeded"


def test_an_edited_evaluator_is_made_anew_once_the_old_one_has_nothing_to_do():
    judge = {"name": "judge", "data": {"claimName": "old"}}
    world = a_resident_world(rounds=4, evaluation={"evaluator": judge}).in_round(2)
    while not world.live(Role.EVALUATE):
        world.all_succeed(Role.TRAIN)
    busy = world.identity("judge", Role.EVALUATE)
    world.becomes_ready(busy)
    world.settle()
    new = {"name": "judge", "data": {"claimName": "new"}}
    world.edited(evaluation={"evaluator": new}).settle()
    assert world.carrier(busy) is not None, "it ends what it does"
    assert world.to_the_end().training.status.phase == "Succeeded"
    made = [w.data.claim_name for i, w in world.made.items() if i.role is Role.EVALUATE and w.data]
    assert made == ["old", "new"]


def test_an_edited_trainer_is_used_though_nobody_looked_while_suspended():
    world = a_resident_world(rounds=3).in_round(2)
    world.edited(suspend=True, trainer={"image": "newer", "command": ["torchrun", "train.py"]})
    world.edited(suspend=False).to_the_end()
    images = [w.trainer.image for i, w in world.made.items() if i.role is Role.TRAIN and w.trainer]
    assert images == ["digits"] * 3 + ["newer"] * 3


def test_nobody_stays_until_the_job_is_ended_for_its_age():
    world = a_resident_world(rounds=8, evaluation={"by": "Participants"}).in_round(1)
    while not world.training.status.terminal:
        world.all_succeed()
        ages = [world.now - job.created_at for job in world.jobs.values() if not job.finished]
        assert max(ages, default=JOB_TIME_LIMIT / 2) < JOB_TIME_LIMIT
        world.passes(days=1)
    assert world.training.status.phase == "Succeeded"


def test_a_training_that_is_often_suspended_gets_its_hub_as_soon_as_the_first_time():
    world = a_resident_world(rounds=3).in_round(1)
    for _ in range(9):
        world.edited(suspend=True).settle()
        world.edited(suspend=False).settle()
        world.passes(seconds=10)
        world.settle()
        assert world.live(Role.PREPARE)
        world.all_succeed(Role.PREPARE)


def test_whoever_is_to_be_replaced_ends_its_script_with_the_training_all_the_same():
    """The operator replaces resident pods that are days old, or whose trainer was edited."""
    world = a_resident_world(rounds=1).in_round(1)
    for identity in world.live(Role.TRAIN):
        world.becomes_ready(identity)
    world.settle().passes(days=4)
    before = set(world.carriers())
    while not world.training.status.terminal:
        world.all_succeed()
    world.look()
    assert set(world.carriers()) == before
    assert world.hub is not None, "nobody else could tell them"
    world.passes(seconds=61)
    world.look()
    assert [job for job in world.jobs.values() if not job.finished] == []


def test_a_hub_that_is_edited_while_it_folds_for_the_last_time_says_goodbye():
    world = a_resident_world(rounds=1).in_round(1).all_succeed(Role.TRAIN)
    world.becomes_ready(world.identity("", Role.AGGREGATE))
    world.settle()
    hub = world.hub
    world.edited(aggregation={"resources": {"requests": {"memory": "1Gi"}}}).settle()
    world.succeeds(world.identity("", Role.AGGREGATE))
    assert world.settle().training.status.phase == "Succeeded"
    assert world.hub == hub


def test_an_aggregation_of_several_shards_is_not_handed_to_the_hub_when_there_is_to_be_but_one():
    """If both shards and the hub aggregated in one attempt, they would write the model to the same
    path, in two formats.
    """
    world = (
        a_resident_world(rounds=2, aggregation={"shards": 2}).in_round(1).all_succeed(Role.TRAIN)
    )
    fold = world.identity("", Role.AGGREGATE)
    world.becomes_ready(fold)
    world.settle()
    world.edited(aggregation={"shards": 1}).settle().passes(minutes=1)
    world.settle()
    for identity in world.live(Role.PREPARE):
        world.succeeds(identity)
    world.settle()
    assert world.hub is not None
    assert fold not in world.handed
    world.succeeds(fold)
    world.settle()
    assert world.record(1).status.global_model.path.endswith(".index.json")
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_one_that_is_let_go_has_a_minute_to_end_its_script():
    """A script may hang after its loop over rounds, and then would never take another task."""
    world = a_resident_world(rounds=3, idleTimeout="5m").in_round(1)
    north = world.identity("north")
    for identity in world.live(Role.TRAIN):
        world.becomes_ready(identity)
    world.succeeds(north)
    world.settle().passes(minutes=5)
    world.settle()
    assert world.released == {world.jobs[north].uid}
    assert not world.jobs[north].finished
    world.now += SHUTDOWN_GRACE
    world.settle()
    assert north not in world.jobs
    for role in (Role.TRAIN, Role.AGGREGATE):
        for identity in world.live(role):
            world.succeeds(identity)
        world.settle()
    assert world.identity("north") in world.jobs


def test_one_that_is_asked_in_time_stays_however_long_it_is_about_its_last_work():
    """A script may save or evaluate a model for longer than `idleTimeout` after its submit."""
    world = a_resident_world(rounds=3, idleTimeout="5m").in_round(2)
    north = world.handed[world.identity("north")].job_uid
    for _ in range(9):
        world.passes(minutes=1)
        world.settle()
    assert north in {job.uid for job in world.jobs.values()}
    assert north not in world.released
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_the_hub_stays_if_only_the_shards_of_the_aggregations_are_edited():
    world = a_resident_world().in_round(1)
    for identity in world.live(Role.TRAIN):
        world.becomes_ready(identity)
    hub = world.settle().hub
    assert hub is not None
    world.edited(aggregation={"shards": 2}).settle()
    assert world.hub == hub
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_one_that_is_told_to_end_is_not_waited_for_though_it_is_asked_for_within_its_minute():
    """A script that was told to stop has left its loop over rounds, and may hang for ever."""
    world = a_resident_world(rounds=3, idleTimeout="5m").in_round(1)
    north = world.identity("north")
    for identity in world.live(Role.TRAIN):
        world.becomes_ready(identity)
    world.succeeds(north)
    world.settle().passes(minutes=9)
    world.settle()
    uid = world.jobs[north].uid
    assert uid in world.released, "nobody looked for long, and it has its minute all the same"
    for role in (Role.TRAIN, Role.AGGREGATE):
        for identity in world.live(role):
            world.succeeds(identity)
        world.settle()
    assert world.training.status.round == 2
    assert uid in {job.uid for job in world.jobs.values()}
    world.now += SHUTDOWN_GRACE
    world.settle()
    assert uid not in {job.uid for job in world.jobs.values()}
    assert world.to_the_end().training.status.phase == "Succeeded"
