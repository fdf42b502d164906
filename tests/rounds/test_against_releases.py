"""No training with slow, uneven or absent members fares worse than it did with the last release.

`python -m tests.support.rounds.release_comparison COMMIT --seeds SEED` shows a failing history.
"""

import functools
from dataclasses import dataclass, replace

import pytest

from tests.support.releases import LATEST, RELEASES
from tests.support.rounds import release_comparison
from tests.support.rounds.release_comparison import (
    ALL_SEEDS,
    FEWER_IN_ALL,
    FEWER_OF_A_MEMBER,
    MORE_LOST_ATTEMPTS,
    SLOWER,
    find_losses,
    list_losses,
)
from tests.support.rounds.timed_histories import DEADLINE, ROUNDS, Outcome
from tests.support.tiers import for_release

SAMPLE = ALL_SEEDS[:12]
V0_8, V0_9 = RELEASES[9], RELEASES[10]


@dataclass(frozen=True)
class Intended:
    """Histories in which this version is worse than a release on purpose, and why."""

    release: str
    loss: str
    seeds: list[int]
    reason: str


INTENDED = [
    Intended(
        V0_8,
        FEWER_IN_ALL,
        [2, 11, 28, 43, 46, 53, 76, 78, 80, 101, 165, 184],
        "A member that is absent when its round begins misses that round, which waits for only one "
        "deadline after its quorum. 0.8.0 stopped and restarted the slow members in every round, "
        "which gave the absent one time to return and catch up.",
    ),
    Intended(
        V0_8,
        FEWER_IN_ALL,
        [63, 79, 100, 137, 159],
        "In round 1, the others are stopped at the first deadline, and are not invited again while "
        "an absent member can still meet the quorum. That member then has the shared limit, so it "
        "meets the quorum before they can finish. In 0.8.0, it was stopped too, and all restarted.",
    ),
    Intended(
        V0_9,
        MORE_LOST_ATTEMPTS,
        [18, 80, 110, 128, 197],
        "A member that starts 90 minutes late is stopped, because the others have met the quorum. "
        "0.9.0 had dropped those others from the training, so its round had to wait.",
    ),
    Intended(
        V0_9,
        FEWER_OF_A_MEMBER,
        [18],
        "North misses one round in that way, and another by needing 121 minutes of its 120. "
        "0.9.0 had to wait for it, because it accepted no update of east, which now has five.",
    ),
]

play_version = functools.cache(release_comparison.play_version)


@pytest.mark.thorough
@pytest.mark.parametrize("release", sorted({LATEST, *(one.release for one in INTENDED)}))
@pytest.mark.parametrize(
    "seeds",
    [pytest.param(SAMPLE, id="sample"), pytest.param(ALL_SEEDS, id="all", marks=for_release)],
)
def test_no_history_is_worse_than_with_a_release_unless_that_is_intended(release, seeds):
    listed = [one for one in INTENDED if one.release == release]
    intended = {(seed, one.loss) for one in listed for seed in one.seeds if seed in seeds}
    assert find_losses(play_version(release, seeds), play_version(None, seeds)) == intended


@pytest.mark.thorough
def test_the_comparison_finds_the_members_that_0_9_0_dropped():
    losses = find_losses(play_version(V0_8, SAMPLE), play_version(V0_9, SAMPLE))
    assert {FEWER_IN_ALL, FEWER_OF_A_MEMBER} <= {loss for _, loss in losses}


@pytest.mark.parametrize(
    ("change", "losses"),
    [
        ({"updates": {"north": 3, "south": 5}}, set()),
        ({"updates": {"north": 3, "south": 4}}, {FEWER_IN_ALL}),
        ({"updates": {"north": 2, "south": 6}}, {FEWER_OF_A_MEMBER}),
        ({"lost_attempts": {"north": 0, "south": 1}}, {MORE_LOST_ATTEMPTS}),
        ({"minutes": 100 + ROUNDS * DEADLINE}, set()),
        ({"minutes": 101 + ROUNDS * DEADLINE}, {SLOWER}),
    ],
)
def test_what_counts_as_worse(change, losses):
    updates, lost = {"north": 4, "south": 4}, {"north": 2, "south": 0}
    old = Outcome(updates=updates, lost_attempts=lost, minutes=100)
    assert list_losses(old, replace(old, **change)) == losses
