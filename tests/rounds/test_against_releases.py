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
    LOSES_A_MODEL,
    MORE_LOST_ATTEMPTS,
    SLOWER,
    WAITS_IN_VAIN,
    find_losses,
    list_losses,
)
from tests.support.rounds.timed_histories import DEADLINE, FIRST_FINE_TUNING, ROUNDS, Outcome
from tests.support.tiers import for_release

SAMPLE = (*range(10), *range(FIRST_FINE_TUNING, FIRST_FINE_TUNING + 6))
V0_8, V0_9 = RELEASES[9], RELEASES[10]


@dataclass(frozen=True)
class Intended:
    """Histories in which this version is worse than a release on purpose, and why."""

    release: str
    seeds: dict[str, list[int]]
    """For each kind of loss, the histories that have it."""
    reason: str


INTENDED = [
    Intended(
        V0_8,
        {FEWER_IN_ALL: [2, 11, 43, 46, 80, 165, 184]},
        "A member that is absent when its round begins misses that round, which no longer waits as "
        "long. 0.8.0 stopped and restarted the slow members in every round, which gave the absent "
        "one time to return and catch up.",
    ),
    Intended(
        V0_8,
        {FEWER_IN_ALL: [28, 63, 76, 79, 100, 137, 159], FEWER_OF_A_MEMBER: [28, 76]},
        "In round 1, those that are stopped at the first deadline are not invited again while a "
        "member that is absent or waits for a node can still meet the quorum. That member then has "
        "the shared limit, and meets it. In 0.8.0, it was stopped too, and all restarted. "
        "In 28 and 76, north misses a second round by being absent.",
    ),
    Intended(
        V0_8,
        {FEWER_IN_ALL: [78, 131], FEWER_OF_A_MEMBER: [78, 131]},
        "A member gets its node only when the quorum is met, and needs more than the two deadlines "
        "that it then has. 0.8.0 stopped everybody after each deadline, so they shared the nodes.",
    ),
    Intended(
        V0_8,
        {SLOWER: [130]},
        "Five members train in three waves on two nodes, and the last one leaves a node idle. "
        "0.8.0 filled both nodes by stopping each member 15 times, which needs checkpoints.",
    ),
    Intended(
        V0_9,
        {SLOWER: [37, 70, 78, 131, 210, 220, 231, 249]},
        "Members that take turns on the nodes now finish, or try for up to two deadlines. "
        "0.9.0 was faster because it dropped them from the training.",
    ),
    Intended(
        V0_9,
        {FEWER_OF_A_MEMBER: [28, 76, 78, 260], MORE_LOST_ATTEMPTS: [78, 80]},
        "The one member that 0.9.0 kept in the training, and that every round had to wait for, now "
        "misses rounds for the reasons above, because the others meet the quorum. The training "
        "gets 8 to 18 updates instead of 6 to 8.",
    ),
    Intended(
        V0_9,
        {MORE_LOST_ATTEMPTS: [226, 254, 264], FEWER_IN_ALL: [230]},
        "Four or five members, most of them slow, share one node. One that waits for it now gets "
        "its turn, also under Volcano or a quota on claims, and is stopped at its limit once more. "
        "In 230, all five get updates into the model, but 15 instead of 16.",
    ),
    Intended(
        V0_9,
        {WAITS_IN_VAIN: [205, 209, 225, 232, 236, 248, 257, 278]},
        "A fine-tuning that needs more than ten deadlines is given up after ten instead of one.",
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
    if release == V0_8:
        seeds = tuple(seed for seed in seeds if seed < FIRST_FINE_TUNING)
    listed = [one for one in INTENDED if one.release == release]
    intended = set()
    for one in listed:
        for loss, its_seeds in one.seeds.items():
            intended |= {(seed, loss) for seed in its_seeds if seed in seeds}
    assert find_losses(play_version(release, seeds), play_version(None, seeds)) == intended


@pytest.mark.thorough
@pytest.mark.parametrize(
    "seeds",
    [pytest.param(SAMPLE, id="sample"), pytest.param(ALL_SEEDS, id="all", marks=for_release)],
)
def test_every_member_has_its_fine_tuned_model_or_is_named(seeds):
    outcomes = [one for seed, one in play_version(None, seeds).items() if seed >= FIRST_FINE_TUNING]
    for outcome in outcomes:
        assert sorted(outcome.fine_tuned + outcome.named) == sorted(outcome.updates)
    assert any(outcome.named for outcome in outcomes)


@pytest.mark.thorough
def test_the_comparison_finds_the_members_that_0_9_0_dropped():
    plain = tuple(seed for seed in SAMPLE if seed < FIRST_FINE_TUNING)
    losses = find_losses(play_version(V0_8, plain), play_version(V0_9, SAMPLE))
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
        ({"fine_tuned": ["south"]}, {LOSES_A_MODEL}),
        ({"fine_tuning_minutes": DEADLINE + 1}, {WAITS_IN_VAIN}),
        ({"fine_tuning_minutes": DEADLINE + 1, "fine_tuned": ["north", "south"]}, set()),
    ],
)
def test_what_counts_as_worse(change, losses):
    updates, lost = {"north": 4, "south": 4}, {"north": 2, "south": 0}
    old = Outcome(updates=updates, lost_attempts=lost, minutes=100, fine_tuned=["north"])
    assert list_losses(old, replace(old, **change)) == losses
