"""Without quorum.minimum, a round needs nine tenths of the participants that it invites."""

from typing import Any

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.model import initial_model
from fedoperator.rounds.observed import Failure
from fedtrain.contract import BUDGET_SPENT, Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, a_spec, with_a_budget

DEFAULT: dict[str, Any] = {"quorum": {}, "retries": 0}


def finish_round(cluster: SimulatedCluster, failing: int = 0, reason: str = "ScriptFailed") -> None:
    """End the running training tasks, of which the first `failing` fail."""
    tasks = cluster.active_tasks(Role.TRAIN)
    for task in tasks:
        cluster.mark_ready(task)
    cluster.settle()
    for task in tasks[:failing]:
        cluster.fail(task, Failure.DATA, reason)
    for task in tasks[failing:]:
        cluster.succeed(task)
    cluster.settle()


def list_members(cluster: SimulatedCluster) -> list[dict[str, Any]]:
    return [one.to_dict() for one in cluster.training.spec.participants]


def count_accepted(cluster: SimulatedCluster, number: int) -> int:
    return sum(one.state == "Accepted" for one in cluster.round(number).status.participants)


@pytest.mark.parametrize(
    ("members", "selection", "spent", "needed"),
    [
        (1, {}, 0, 1),
        (9, {}, 0, 9),
        (10, {}, 0, 9),
        (11, {}, 0, 10),
        (100, {"fraction": 0.1}, 0, 9),
        (100, {"fraction": 0.07}, 0, 7),
        (100, {"fraction": 0.1, "minimum": 20}, 0, 18),
        (3, {}, 1, 2),
        (5, {"minimum": 5}, 2, 3),
        (4, {}, 2, 3),
        (100, {"fraction": 0.1}, 49, 6),
        (100, {"fraction": 0.1}, 50, 51),
    ],
)
def test_the_count(members: int, selection: dict[str, Any], spent: int, needed: int) -> None:
    spec = TrainingSpec.model_validate(a_spec(members, quorum={}, selection=selection))
    assert spec.count_quorum(spent=spent) == needed


@pytest.mark.parametrize("build", [a_cluster, a_resident_cluster])
def test_a_round_waits_for_one_of_three_and_names_it(build: Any) -> None:
    cluster = build(3, **DEFAULT).in_round(2)
    lost = cluster.active_tasks(Role.TRAIN)[0].participant
    finish_round(cluster, failing=1)
    status = cluster.training.status
    assert (status.phase, status.reason, status.round) == ("Blocked", "QuorumMissed", 2)
    assert f"(2 of 3 updates); {lost}" in status.message
    assert cluster.run_to_end().training.status.reason == "AllRoundsDone"
    assert count_accepted(cluster, 2) == 3


@pytest.mark.parametrize(("failing", "phase"), [(1, "Aggregating"), (2, "Blocked")])
def test_ten_can_spare_one(failing: int, phase: str) -> None:
    cluster = a_cluster(10, **DEFAULT).in_round(1)
    finish_round(cluster, failing)
    assert cluster.training.status.phase == phase


def test_the_aggregator_may_reject_only_what_the_quorum_can_spare() -> None:
    cluster = a_cluster(10, **DEFAULT).in_round(1)
    finish_round(cluster)
    (task,) = cluster.active_tasks(Role.AGGREGATE)
    assert cluster.workloads[task].task.minimum == 9


def test_a_quarantine_does_not_lower_the_count() -> None:
    cluster = a_cluster(20, quarantine={"after": 1}, **DEFAULT).in_round(1)
    finish_round(cluster, failing=2)
    assert len(cluster.in_round(2).round().spec.invited) == 18
    finish_round(cluster, failing=1)
    assert "(17 of 18 updates)" in cluster.training.status.message


def test_another_participant_stands_in_for_a_sampled_one() -> None:
    cluster = a_cluster(12, rounds=1, selection={"fraction": 0.25}, **DEFAULT).in_round(1)
    finish_round(cluster, failing=1)
    assert cluster.training.status.reason == "QuorumMissed"
    cluster.advance_time(minutes=6)
    assert len(cluster.settle().round().status.participants) == 4


def test_an_added_participant_counts_from_the_next_round() -> None:
    cluster = a_cluster(3, **DEFAULT).in_round(1)
    cluster.edit_spec(participants=[*list_members(cluster), {"name": "late"}]).settle()
    finish_round(cluster)
    assert cluster.training.status.phase == "Aggregating"
    finish_round(cluster.in_round(2), failing=1)
    assert "(3 of 4 updates)" in cluster.training.status.message


def test_removing_the_broken_participant_frees_the_round() -> None:
    cluster = a_cluster(3, **DEFAULT).in_round(1)
    lost = cluster.active_tasks(Role.TRAIN)[0].participant
    finish_round(cluster, failing=1)
    cluster.edit_spec(participants=[one for one in list_members(cluster) if one["name"] != lost])
    assert cluster.settle().training.status.phase == "Aggregating"


@pytest.mark.parametrize("on_miss", ["Retry", "Fail"])
def test_spent_participants_leave_the_count_while_most_remain(on_miss: str) -> None:
    cluster = with_a_budget(a_cluster(4, rounds=5, quorum={"onMiss": on_miss}), 9)
    finish_round(cluster.in_round(1), failing=1, reason=BUDGET_SPENT)
    finish_round(cluster.in_round(3), failing=1, reason=BUDGET_SPENT)
    status = cluster.run_to_end().training.status
    assert (status.phase, status.progress) == ("Succeeded", "2/5")
    assert [count_accepted(cluster, number) for number in (1, 2)] == [3, 3]


@pytest.mark.parametrize("role", [Role.EVALUATE, Role.ALONE, Role.PERSONALIZE])
def test_only_updates_need_the_quorum(role: Role) -> None:
    members = [{"name": name, "scratch": {"claimName": name}} for name in ("north", "south")]
    more = {"evaluation": {"baselines": ["Alone"]}, "personalization": {"fineTune": {}}}
    cluster, failed = a_cluster(members, rounds=1, **DEFAULT, **more).settle(), 0
    for _ in range(20):
        for task in cluster.active_tasks(role):
            if task.participant == "south":
                cluster.fail(task, Failure.DATA)
                failed += 1
        for task in cluster.active_tasks():
            cluster.succeed(task)
        cluster.settle().advance_time(minutes=6)
    assert failed
    assert cluster.training.status.phase == "Succeeded"


@pytest.mark.parametrize(
    ("members", "rounds", "moves"), [(3, 1, False), (10, 1, True), (3, 0, True)]
)
def test_the_initial_model_moves_on_only_from_a_site_that_can_be_spared(
    members: int, rounds: int, moves: bool
) -> None:
    sites = [{"name": f"site-{n}", "site": f"site-{n}"} for n in range(members)]
    spec = TrainingSpec.model_validate(a_spec(sites, rounds=rounds, quorum={"deadline": "1h"}))
    assert initial_model.takes_turns(spec) is moves


@pytest.mark.parametrize("joining", [[], [{"name": "newcomer"}]], ids=["removed", "swapped"])
@pytest.mark.parametrize("is_suspended", [False, True])
def test_a_member_that_is_removed_on_purpose_is_no_failure(joining, is_suspended) -> None:
    cluster = a_cluster(3, rounds=3, **DEFAULT).in_round(2)
    cluster.edit_spec(suspend=is_suspended).settle()
    cluster.edit_spec(participants=[*list_members(cluster)[1:], *joining], suspend=False).settle()
    assert cluster.training.status.phase == "Training"
    status = cluster.run_to_end().training.status
    assert (status.phase, status.lost_updates) == ("Succeeded", None)
    assert count_accepted(cluster, 2) == 2 + len(joining)
    assert "QuorumMissed" not in {event.reason for event in cluster.events}
