"""One site that refuses or is away never holds up a training whose quorum can do without it."""

import pytest

from fedoperator.rounds.observed import AttemptKey, Failure, Problem, WorkloadState
from fedtrain.contract import Role
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, a_training


def initializing(minimum: int = 2, local: str = "east") -> SimulatedCluster:
    """A training that has asked north for the initial model. Only `local` is not at a site."""
    names = "north", "south", "east"
    people = [{"name": name} | ({} if name == local else {"site": name}) for name in names]
    training = a_training(people, quorum={"minimum": minimum, "deadline": "1h"})
    cluster = SimulatedCluster(training=training).settle().succeed_all(Role.PREPARE)
    assert asked(cluster).participant == "north"
    return cluster


def asked(cluster: SimulatedCluster) -> AttemptKey:
    (task,) = cluster.active_tasks(Role.INIT)
    return task


def report(cluster: SimulatedCluster, reason: str, state: str = "Pending") -> None:
    problem = Problem(reason=reason, message="why") if reason else None
    cluster._replace(asked(cluster), state=WorkloadState(state), problem=problem)
    cluster.settle()


def after(cluster: SimulatedCluster, **time: float) -> str:
    """Who has the task after some time."""
    cluster.advance_time(**time)
    return asked(cluster.settle()).participant


@pytest.mark.parametrize(
    ("failure", "reason"),
    [
        (Failure.DATA, "ConsentRefused"),
        (Failure.COUNTED, "ScriptFailed"),
        (Failure.CONTRACT, "CommandNotFound"),
        (Failure.FREE, "SiteDiskFailed"),
    ],
)
def test_the_next_participant_takes_over_from_a_site_that_fails(failure, reason):
    cluster = initializing()
    cluster.fail(asked(cluster), failure, reason)
    assert asked(cluster.settle()).participant == "south"
    (event,) = (one for one in cluster.events if one.warning)
    assert event.reason == cluster.training.status.reason == "InitialModelReassigned"
    assert f"south for the initial model instead of north: {reason}" in event.message
    assert cluster.run_to_end().training.status.phase == "Succeeded"


@pytest.mark.parametrize("reason", ["", "ConsentMissing", "SiteNotReady", "AgentTooOld"])
def test_a_site_that_does_not_start_gets_one_deadline(reason):
    cluster = initializing()
    report(cluster, reason)
    assert after(cluster, minutes=59, seconds=50) == "north"
    assert (cluster.last_plan.wake_at - cluster.now).total_seconds() == 10
    assert after(cluster, seconds=10) == "south"


def test_a_site_that_is_away_gets_no_deadline_unless_it_has_started():
    cluster = initializing()
    report(cluster, "SiteAway")
    assert "the next participant is asked" in cluster.training.status.message
    assert after(cluster, seconds=2) == "south"
    report(cluster, "", "Ready")
    report(cluster, "SiteAway")
    assert after(cluster, minutes=59) == "south"
    assert after(cluster, minutes=1) == "east"


@pytest.mark.parametrize(
    ("reason", "state"), [("", "Ready"), ("Uploading", "Ready"), ("Downloading", "Pending")]
)
def test_a_site_that_is_getting_on_keeps_the_task(reason, state):
    cluster = initializing()
    report(cluster, reason, state)
    assert after(cluster, hours=30) == "north"


@pytest.mark.parametrize("failure", [Failure.DATA, Failure.CONTRACT])
def test_if_everybody_fails_the_training_is_blocked_and_asks_again_after_a_pause(failure):
    cluster = initializing()
    for _ in range(3):
        cluster.fail(asked(cluster), failure, "Broken")
        cluster.settle()
    assert (cluster.training.status.phase, cluster.active_tasks()) == ("Blocked", [])
    assert after(cluster, seconds=8) == "north"
    assert after(cluster, minutes=119) == "north", "the second pass waits twice as long"
    assert after(cluster, minutes=1) == "south"


def test_the_task_stays_if_the_quorum_needs_everybody():
    cluster = initializing(minimum=3)
    report(cluster, "ConsentMissing")
    assert after(cluster, hours=30) == "north"


def test_the_coordinators_own_participant_keeps_the_task_and_the_message_has_the_remedy():
    cluster = initializing(local="north")
    report(cluster, "ClaimMissing")
    assert after(cluster, hours=30) == "north"
    assert "initial model from another participant" in cluster.training.status.message
    people = [one.to_dict() for one in reversed(cluster.training.spec.participants)]
    assert asked(cluster.edit_spec(participants=people).settle()).participant == "east"


def test_the_task_leaves_a_participant_that_is_removed_during_its_turn():
    cluster = initializing(minimum=1)
    cluster.fail(asked(cluster), Failure.DATA, "ConsentRefused")
    north, _, east = (one.to_dict() for one in cluster.settle().training.spec.participants)
    cluster.edit_spec(participants=[east, north]).settle().succeed_all(Role.PREPARE)
    assert asked(cluster).participant == "east"


@pytest.mark.parametrize("reason", ["SchemaMismatch", "TextsMismatch", "LabelsMismatch"])
@pytest.mark.parametrize("model", [{"init": {}}, {"claimName": "models", "path": "bert"}])
def test_a_mismatch_mentions_the_claim_only_if_the_model_came_from_one(reason, model):
    cluster = a_cluster(model=model).in_round(1)
    cluster.fail(cluster.task("north"), Failure.CONTRACT, reason)
    message = cluster.settle().participant("north").message
    assert ("claimName" in message) == ("spec.model.base" in message) == ("claimName" in model)
