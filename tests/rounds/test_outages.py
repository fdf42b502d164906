"""No outage throws away finished work, and no absent site holds up a round others could finish."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from fedtrain.contract import Role
from tests.support.rounds.simulator import a_training, sealed
from tests.support.rounds.site_histories import History
from tests.support.rounds.site_simulator import Site, SiteCluster

Start = Callable[..., SiteCluster]
OUTAGES = [("operator", "gateway"), ("gateway",), ("ingress",), ("line north",), ("agent north",)]


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts a training of one round, with a deadline of two minutes."""

    def start(sites: str, here: str = "", quorum: Any = (), **changes: Any) -> Any:
        participants = [{"name": name, "site": name} for name in sites.split()]
        participants += [{"name": name} for name in here.split()]
        spec = {"rounds": 1, **changes, "participants": participants}
        training = a_training(**spec | {"quorum": {"minimum": 1, "deadline": "2m", **dict(quorum)}})
        known = {name: Site(name, upload=3, has_cluster=True) for name in sites.split()}
        return stack.enter_context(SiteCluster(training=training, sites=known).running())

    with ExitStack() as stack:
        yield start


def wait(cluster: SiteCluster, minutes: int, *down: str) -> str:
    """Let some parts be down for a while, and return the training's phase."""
    cluster.set_down(*down)
    for _ in range(6 * minutes):
        cluster.step()
    return cluster.training.status.phase


def until_running(cluster: SiteCluster, role: Role = Role.TRAIN) -> SiteCluster:
    for _ in range(100):
        cluster.step()
        tasks = cluster.round().status.tasks()
        if any(its is role and task.state == "Running" for its, task in tasks):
            return cluster
    raise AssertionError(f"no task of the role {role} runs")


def count_starts(cluster: SiteCluster, role: Role = Role.TRAIN) -> int:
    return sum(key.role is role and key.participant == "north" for key, _ in cluster.starts)


@pytest.mark.thorough
@pytest.mark.parametrize("on_miss", ["Retry", "Fail"])
@pytest.mark.parametrize("minutes", [2, 10])
@pytest.mark.parametrize("down", OUTAGES)
def test_an_update_that_the_quorum_needs_survives_an_outage(start, down, minutes, on_miss):
    cluster = until_running(start("north", quorum={"onMiss": on_miss}))
    wait(cluster, minutes, *down)
    assert wait(cluster, 4) == "Succeeded"
    assert count_starts(cluster) == 1


def test_a_restarted_coordinator_waits_for_an_update_although_it_has_its_quorum(start):
    cluster = until_running(start("north", "here"))
    wait(cluster, 60, "operator", "gateway")
    assert wait(cluster, 4) == "Succeeded"
    assert cluster.participant("north", 1).state == "Accepted"


@pytest.mark.parametrize("down", OUTAGES[1:])
def test_a_round_with_its_quorum_goes_on_without_blaming_an_unheard_site(start, down):
    cluster = until_running(start("north", "here"))
    assert wait(cluster, 6, *down) == "Succeeded"
    north = cluster.participant("north", 1)
    assert (north.state, north.failure) == ("Late", "Free")


def test_a_script_that_is_too_slow_is_late_within_a_minute_and_to_blame(start):
    cluster = until_running(start("north", "here"))
    cluster.sites["north"].run = 1000
    wait(cluster, 3)
    north = cluster.participant("north", 1)
    assert (north.state, north.failure) == ("Late", "Counted")


@pytest.mark.parametrize("down", OUTAGES)
def test_the_only_evaluation_survives_an_outage(start, down):
    cluster = until_running(start("north", rounds=0), Role.EVALUATE)
    wait(cluster, 10, *down)
    assert wait(cluster, 4) == "Succeeded"


@pytest.mark.thorough
@pytest.mark.parametrize("down", OUTAGES)
def test_an_opening_that_nobody_else_can_make_survives_an_outage(start, down):
    spec = sealed(3, holders=2)
    cluster = until_running(start("north south east", **spec), Role.OPEN)
    wait(cluster, 10, *down)
    assert wait(cluster, 4) == "Succeeded"
    assert count_starts(cluster, Role.OPEN) == 1


@pytest.mark.thorough
@pytest.mark.parametrize("on_miss", ["Retry", "Fail"])
@pytest.mark.parametrize("down", ["agent north", "line north", "consent north"])
def test_others_are_invited_in_place_of_a_site_that_does_not_start(start, down, on_miss):
    selection = {"fraction": 0.5}
    cluster = start("north", "here", rounds=6, selection=selection, quorum={"onMiss": on_miss})
    assert wait(cluster, 30, down) == "Succeeded"
    assert any(key.role is Role.TRAIN and key.participant == "north" for key in cluster.created)


def test_a_training_that_should_fail_does_so_after_ten_deadlines_without_its_site(start):
    cluster = start("north", quorum={"onMiss": "Fail"})
    while not cluster.active_tasks(Role.TRAIN):
        cluster.step()
    assert wait(cluster, 20, "agent north") == "Blocked"
    assert wait(cluster, 3, "agent north") == "Failed"


@pytest.mark.thorough
@pytest.mark.parametrize("has_started", [False, True])
@pytest.mark.parametrize(("rounds", "role"), [(1, Role.TRAIN), (0, Role.EVALUATE)])
def test_waiting_for_consent_never_fails_a_training(start, rounds, role, has_started):
    cluster = start("north", rounds=rounds, quorum={"onMiss": "Fail"})
    while not cluster.active_tasks(role):
        cluster.step()
    if has_started:
        until_running(cluster, role)
    assert wait(cluster, 30, "consent north") == "Blocked"
    assert wait(cluster, 3, "agent north") == "Blocked"
    assert wait(cluster, 4) == "Succeeded"


@pytest.mark.release
def test_random_histories_end_without_training_a_finished_task_again():
    counts = sum((History(seed, checks_stability=True).run() for seed in range(40)), Counter())
    assert counts["late while the round could go on"] > 0


@pytest.mark.release
def test_a_thousand_random_histories_end_without_training_a_finished_task_again():
    counts = sum((History(seed).run() for seed in range(1000)), Counter())
    assert counts["Succeeded"] + counts["Failed"] == 1000
    assert counts["late after ten deadlines out of reach"] > 0
