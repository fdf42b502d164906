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


def test_a_sampled_site_whose_line_breaks_as_it_starts_keeps_its_task():
    assert History(116).run()["Succeeded"] == 1


@pytest.mark.release
def test_a_thousand_random_histories_end_without_training_a_finished_task_again():
    counts = sum((History(seed).run() for seed in range(1000)), Counter())
    assert counts["Succeeded"] + counts["Failed"] == 1000
    assert counts["late after ten deadlines out of reach"] > 0


@pytest.mark.parametrize("has_started", [True, False])
def test_a_pause_does_not_count_towards_ten_deadlines_of_absence(start, has_started):
    cluster = until_invited(start("north", quorum={"onMiss": "Fail"}), Role.TRAIN)
    if has_started:
        until_running(cluster)
    wait(cluster, 10, "agent north")
    cluster.pause(hours=8)
    assert wait(cluster, 9, "agent north") != "Failed"
    assert wait(cluster, 4, "agent north") == "Failed"


def until_invited(cluster: SiteCluster, role: Role) -> SiteCluster:
    for _ in range(100):
        cluster.step()
        if cluster.active_tasks(role):
            return cluster
    raise AssertionError(f"no task has the role {role}")


def start_evaluating(start: Start, sites: str = "north", **changes: Any) -> SiteCluster:
    """A training whose first evaluation has just begun, and whose quorum needs a site."""
    spec = {"rounds": 2, "quorum": {"minimum": 2}, "evaluation": {"by": "Participants"}}
    return until_invited(start(sites, "here", **spec | changes), Role.EVALUATE)


def evaluation_state(cluster: SiteCluster, name: str = "north") -> str:
    return next(task.state for task in cluster.round(1).status.evaluation if task.name == name)


@pytest.mark.parametrize("stop", [None, {"metric": "accuracy", "patience": 3}])
@pytest.mark.parametrize("has_started", [True, False])
def test_an_evaluation_waits_for_a_site_that_the_next_round_needs(start, has_started, stop):
    cluster = start_evaluating(start, stop=stop)
    cluster.sites["north"].download, cluster.sites["north"].has_cluster = 3, False
    wait(cluster, int(has_started))
    assert evaluation_state(cluster) == ("Running" if has_started else "Invited")
    wait(cluster, 12, "agent north")
    assert wait(cluster, 8) == "Succeeded"
    assert evaluation_state(cluster) == "Reported"


def test_an_evaluation_waits_for_ten_deadlines_at_most(start):
    cluster = start_evaluating(start)
    cluster.pause(hours=8)
    wait(cluster, 19, "agent north")
    assert evaluation_state(cluster) == "Invited"
    wait(cluster, 1, "agent north")
    assert evaluation_state(cluster) == "Late"


@pytest.mark.parametrize(
    ("down", "changes"),
    [
        ("agent north", {"rounds": 1}),
        ("agent north", {"quorum": {"minimum": 1}}),
        ("consent north", {}),
    ],
)
def test_an_evaluation_does_not_wait_for_a_spare_site_or_a_refusal(start, down, changes):
    cluster = start_evaluating(start, **changes)
    wait(cluster, 2, down)
    assert evaluation_state(cluster) == "Late"


@pytest.mark.parametrize("cause", ["failure", "slow script", "last update has arrived"])
def test_an_evaluation_waits_only_if_an_absence_holds_up_the_training(start, cause):
    cluster, down = start_evaluating(start), ["agent north"]
    if cause == "failure":
        cluster.fail(cluster.task("north", Role.EVALUATE))
    elif cause == "slow script":
        cluster.sites["north"].run, down = 1000, []
    else:
        cluster.succeed(cluster.task("north"))
    wait(cluster, 4, *down)
    assert evaluation_state(cluster) == "Late"


def test_an_evaluation_stops_waiting_once_enough_sites_are_back(start):
    cluster = start_evaluating(start, "north south", rounds=3)
    wait(cluster, 5, "agent north", "agent south")
    wait(cluster, 3, "agent south")
    assert (evaluation_state(cluster), evaluation_state(cluster, "south")) == ("Reported", "Late")
