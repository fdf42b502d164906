"""Random histories of the README's manifest, with slow members, scarce room and a broken node.

Unlike the faults of `test_random_faults`, these never go away. Each training must end without
repeating a hopeless attempt, or be blocked with the reason that names its trouble.
"""

import random
from collections import Counter

import pytest

from fedtrain.contract import Role
from tests.support.rounds.timed_world import (
    BROKEN_NODE,
    TimedWorld,
    a_readme_cluster,
    assert_complete,
)
from tests.support.tiers import some

pytestmark = pytest.mark.thorough

NAMES = ("north", "south", "east")
HOPELESS = 700
LOST_ATTEMPTS = {5: 0, 50: 0, 70: 1, 200: 2, 550: 4, HOPELESS: 5}
"""By a member's minutes for a round, how many of the limits 1h, 2h, 4h, 8h and 10h it exceeds."""


def draw_world(seed: int) -> TimedWorld:
    rng = random.Random(seed)
    names = NAMES[: rng.randint(2, 3)]
    members = [{"name": name, "data": {"claimName": name}} for name in names]
    if rng.random() < 0.7:
        members = [one | {"scratch": {"claimName": f"{one['name']}-scratch"}} for one in members]
    cluster = a_readme_cluster(
        rounds=2,
        participants=members,
        pods=rng.choice(["Resident", "Resident", "PerRound"]),
        optimizerState=rng.choice(["Reset", "Keep"]),
        quorum={"minimum": len(names), "deadline": "1h"},
    )
    minutes = rng.choices(list(LOST_ATTEMPTS), weights=[4, 4, 4, 2, 1, 1], k=len(names))
    is_broken = rng.random() < 0.3
    # A retry can move only to a free node, and without resident pods an evaluation needs its own.
    nodes = 2 * len(names) + 1 if is_broken else rng.randint(1, len(names))
    return TimedWorld(
        cluster,
        dict(zip(names, minutes, strict=True)),
        nodes=nodes,
        shortage=rng.choice(["Unschedulable", "FailedCreate"]),
        is_broken=is_broken,
        lingers=rng.random() < 0.3,
    )


def list_expected_blockers(world: TimedWorld) -> set[str]:
    spec = world.cluster.training.spec
    reasons = set()
    keeps_pods = spec.pods == "Resident" and spec.optimizer_state == "Keep"
    if keeps_pods and not spec.all_have_scratch and world.nodes < len(spec.participants):
        reasons.add(world.shortage)
    if HOPELESS in world.minutes.values():
        reasons.add("TooSlow")
    return reasons


def assert_little_waste(world: TimedWorld) -> None:
    assert len(world.crashed) <= 1, "a retry returned to the broken node"
    for name, count in Counter(key.participant for key in world.stopped).items():
        assert count <= LOST_ATTEMPTS[world.minutes[name]], f"{name} was stopped {count} times"


@pytest.mark.parametrize("seed", some(range(40), of=10))
def test_a_training_ends_with_little_waste_or_is_blocked_with_the_expected_reason(seed):
    world = draw_world(seed)
    for hours in (3, 12, 400):  # so that a history that loops fails early
        assert_little_waste(world.run(hours))
    status = world.cluster.training.status
    if reasons := list_expected_blockers(world):
        assert status.phase == "Blocked"
        assert status.reason in reasons
    else:
        assert_complete(world.cluster)


def test_a_training_whose_only_node_is_broken_ends_once_the_named_node_is_repaired():
    cluster = a_readme_cluster(rounds=1, evaluation=None).in_round(1)
    world = TimedWorld(cluster, nodes=1, is_broken=True).run(hours=0.3)
    assert "fix these failures" in world.messages["QuorumMissed"]
    assert cluster.training.status.failed_nodes == [BROKEN_NODE]
    world.is_broken = False
    assert_complete(world.run().cluster)


def test_participants_share_the_only_sound_node_once_the_user_follows_the_advice():
    world = TimedWorld(a_readme_cluster(rounds=2), nodes=2, is_broken=True).run(hours=1)
    status = world.cluster.training.status
    assert status.round == 1
    assert status.failed_nodes == [BROKEN_NODE]
    assert "kubectl cordon" in world.messages["QuorumMissed"]
    world.is_cordoned = True
    cluster = world.run().cluster
    assert cluster.training.status.phase == "Succeeded"
    for number in (1, 2):
        assert [cluster.participant(name, number).state for name in NAMES[:2]] == ["Accepted"] * 2


def test_an_evaluation_that_is_retried_after_a_slow_round_is_not_late():
    cluster = a_readme_cluster(rounds=2).in_round(2)
    cluster.fail(cluster.task("north", Role.EVALUATE))
    assert_complete(TimedWorld(cluster, {"north": 70}).run().cluster)
