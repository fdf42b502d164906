"""`decide` treats a participant at a site like any other, but its pods end after each task."""

from typing import Any

import pytest

from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.observed import Problem, WorkloadState
from fedtrain.contract import Role
from tests.support.api.mistakes.sites import with_a_site
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import SimulatedCluster


def a_training(**changes: Any) -> Training:
    """A training whose participant north is at hospital-a, and south is in this cluster."""
    given = with_a_site(trainer={"resources": {"limits": {"nvidia.com/gpu": 4}}})
    given["quorum"] = given["quorum"] | {"minimum": 1}
    spec = TrainingSpec.model_validate({"rounds": 2, **given, **changes})
    return Training(name="digits", namespace="default", uid="1a2b3c4d-0", generation=1, spec=spec)


def test_a_site_gets_a_job_for_each_task_although_other_pods_are_resident():
    cluster = ResidentCluster(training=a_training(pods="Resident")).run_to_end()
    made = [(str(i.role), i.round, i.participant) for i in cluster.created]
    assert made == [
        ("prepare", 0, ""),
        ("init", 0, "north"),
        ("train", 1, "north"),
        ("train", 1, "south"),
        ("train", 2, "north"),
    ]


@pytest.mark.parametrize("pods", ["Resident", "PerRound"])
def test_the_end_of_a_training_with_resident_pods_leaves_a_site_no_job(pods):
    cluster = ResidentCluster(training=a_training(pods=pods)).run_to_end().settle()
    assert any(key.participant == "north" for key in cluster.jobs) == (pods == "PerRound")


@pytest.mark.thorough
def test_a_site_keeps_a_job_and_so_its_script_while_it_is_not_invited():
    members = [*a_training().spec.to_dict()["participants"], {"name": "east"}, {"name": "west"}]
    sample = {"participants": members, "selection": {"fraction": 0.25}}
    training = a_training(pods="Resident", rounds=12, **sample)
    cluster, longest = ResidentCluster(training=training), 0
    for number in range(1, 12):
        cluster.in_round(number)
        rounds = [key.round for key in cluster.jobs if key.participant == "north"]
        assert 1 <= len(rounds) <= 3
        longest = max(longest, number - max(rounds))
    assert longest > 2


def test_accelerators_at_a_site_are_held_only_during_its_tasks():
    cluster = ResidentCluster(training=a_training(pods="Resident")).in_round(1)
    north = cluster.task("north", Role.TRAIN)
    cluster.mark_ready(north)
    cluster.settle().advance_time(minutes=1)
    cluster.succeed(north)
    assert cluster.settle().round(1).status.accelerators.held == 4 * 60


def test_work_that_has_not_begun_follows_its_participant_to_another_site():
    cluster = SimulatedCluster(training=a_training()).in_round(1)
    north, south = cluster.training.spec.participants
    moved = north.model_copy(update={"site": "hospital-b"})
    cluster.edit_spec(participants=[moved.to_dict(), south.to_dict()]).settle()
    assert cluster.workloads[cluster.task("north", Role.TRAIN)].site == "hospital-b"


def is_away(cluster: SimulatedCluster, name: str, reason: str = "SiteAway") -> None:
    problem = Problem(reason=reason, message=f"the site of {name} was last heard at 14:03")
    identity = cluster.task(name, Role.TRAIN)
    cluster._replace(identity, state=WorkloadState.PENDING, problem=problem)


def test_the_training_names_a_site_that_is_away():
    cluster = SimulatedCluster(training=a_training()).in_round(1)
    north, south = (cluster.task(name, Role.TRAIN) for name in ("north", "south"))
    cluster.mark_ready(north)
    cluster.succeed(south)
    cluster.settle()
    is_away(cluster, "north")
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Training", "SiteAway")
    assert status.message == "participant north: the site of north was last heard at 14:03"


def test_the_training_names_every_site_that_has_not_consented():
    people = [{"name": name, "site": name} for name in ("north", "south", "east")]
    quorum = {"minimum": 2, "deadline": "3h"}
    cluster = SimulatedCluster(training=a_training(participants=people, quorum=quorum))
    for task in cluster.in_round(1).active_tasks(Role.TRAIN):
        problem = Problem(reason="ConsentMissing", message="not answered")
        cluster._replace(task, state=WorkloadState.PENDING, problem=problem)
    message = cluster.settle().training.status.message
    assert message == "participant east: not answered; also waiting for consent: north, south"


@pytest.mark.parametrize("reason", ["ConsentMissing", "ConsentWithdrawn"])
def test_a_wait_for_consent_is_announced_once_although_others_can_train(reason):
    cluster = SimulatedCluster(training=a_training()).in_round(1)
    is_away(cluster, "north", reason)
    (event,) = cluster.reconcile().events
    cluster.succeed(cluster.task("south", Role.TRAIN))
    assert cluster.reconcile().events == ()
    assert cluster.training.status.phase == "Training"
    assert (event.reason, "north" in event.message) == ("AwaitingConsent", True)


def test_sites_that_wait_for_different_reasons_are_all_named():
    names = ("north", "south", "east")
    training = a_training(participants=[{"name": name, "site": name} for name in names])
    cluster = SimulatedCluster(training=training).in_round(1)
    for name, reason in zip(names, ("ConsentMissing", "ConsentWithdrawn", "SiteAway"), strict=True):
        is_away(cluster, name, reason)
    message = cluster.settle().training.status.message
    assert all(name in message for name in names)
    assert "waiting for consent: " in message


def test_a_training_whose_sites_are_all_away_names_them_and_continues_when_enough_are_back():
    training = a_training(
        participants=[{"name": name, "site": name} for name in ("north", "south", "east")],
        quorum={"minimum": 2, "deadline": "3h"},
    )
    cluster = SimulatedCluster(training=training).in_round(1)
    for name in ("north", "south", "east"):
        is_away(cluster, name)
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", "SiteAway")
    assert status.message.endswith("at 14:03; also away: north, south")
    for name in ("south", "east"):
        cluster.mark_ready(cluster.task(name, Role.TRAIN))
    assert cluster.settle().training.status.phase == "Training"


@pytest.mark.promise
def test_a_site_without_privacy_budget_is_named_without_the_text_of_its_script():
    south = {"name": "south", "scratch": {"claimName": "south"}}
    training = a_training(
        participants=[{"name": "north", "site": "hospital-a"}, south],
        quorum={"minimum": 2, "deadline": "3h"},
        privacy={"budget": {"epsilon": 3, "delta": 1e-5}},
    )
    cluster = SimulatedCluster(training=training, budget_attempts=1).in_round(2)
    cluster.succeed(cluster.task("north"))
    assert cluster.settle().training.status.message == (
        "stopped after round 1 of 2: the people of north have too little privacy budget left for "
        "this training's epsilon of 3; ask the owner of the data; the model of round 1 is the "
        "result"
    )


@pytest.mark.parametrize("reason", ["ExchangeFull", "ExchangeFailed", "ConsentWithdrawn"])
def test_a_training_is_blocked_while_the_update_of_a_running_participant_cannot_arrive(reason):
    quorum = {"minimum": 2, "deadline": "3h"}
    cluster = SimulatedCluster(training=a_training(quorum=quorum)).in_round(1)
    north = cluster.task("north", Role.TRAIN)
    cluster.mark_ready(north)
    cluster.settle()
    problem = Problem(reason=reason, message="why the site waits")
    cluster._replace(north, state=WorkloadState.PENDING, problem=problem)
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", reason)
    assert status.message == "participant north: why the site waits"
    cluster.mark_ready(north)
    assert cluster.settle().training.status.phase == "Training"


def test_the_next_reason_for_which_a_training_is_blocked_is_an_event_too():
    cluster = SimulatedCluster(
        training=a_training(quorum={"minimum": 2, "deadline": "3h"})
    ).in_round(1)
    north = cluster.task("north", Role.TRAIN)
    reasons = ["ConsentMissing", "SiteNotReady"]
    for reason in reasons:
        problem = Problem(reason=reason, message="why the site waits")
        cluster._replace(north, state=WorkloadState.PENDING, problem=problem)
        cluster.settle()
    assert [event.reason for event in cluster.events if event.warning] == reasons
