"""No training with slow, absent, hanging or sampled members fares worse than with the last release.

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
from tests.support.rounds.timed_histories import (
    DEADLINE,
    DEFAULT_SEEDS,
    FINE_TUNING_SEEDS,
    HANG_SEEDS,
    ROUNDS,
    SAMPLING_SEEDS,
    History,
    Outcome,
    play,
)
from tests.support.tiers import for_release

PLAIN = tuple(range(10))
SAMPLE = (*PLAIN, *FINE_TUNING_SEEDS[:6], *HANG_SEEDS[:3], *SAMPLING_SEEDS[-2:], *DEFAULT_SEEDS[:3])
V0_8, V0_9 = RELEASES[9], RELEASES[10]


@dataclass(frozen=True)
class Intended:
    """Histories in which this version is worse than a release on purpose, and why."""

    release: str
    seeds: dict[str, list[int]]
    """For each kind of loss, the histories that have it."""
    reason: str


INTENDED: list[Intended] = []

play_version = functools.cache(release_comparison.play_version)


@pytest.mark.thorough
@pytest.mark.parametrize("release", sorted({LATEST, *(one.release for one in INTENDED)}))
@pytest.mark.parametrize(
    "seeds",
    [pytest.param(SAMPLE, id="sample"), pytest.param(ALL_SEEDS, id="all", marks=for_release)],
)
@pytest.mark.stored
def test_no_history_is_worse_than_with_a_release_unless_that_is_intended(release, seeds):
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
    outcomes = [one for seed, one in play_version(None, seeds).items() if seed in FINE_TUNING_SEEDS]
    for outcome in outcomes:
        assert sorted(outcome.fine_tuned + outcome.named) == sorted(outcome.updates)
    assert any(outcome.named for outcome in outcomes)


@pytest.mark.thorough
def test_the_comparison_finds_the_members_that_0_9_0_dropped():
    losses = find_losses(play_version(V0_8, PLAIN), play_version(V0_9, SAMPLE))
    assert {FEWER_IN_ALL, FEWER_OF_A_MEMBER} <= {loss for _, loss in losses}


def test_one_hang_of_a_needed_member_costs_one_deadline_and_one_attempt():
    calm = History(minimum=2, minutes={"north": [20, 20], "south": [20, 20]}, checkpoint_every=1)
    before, after = play(calm), play(replace(calm, hangs={("south", 2): 1}))
    assert (after.updates, after.lost_attempts) == (before.updates, {"north": 0, "south": 1})
    assert DEADLINE <= after.minutes - before.minutes <= DEADLINE + 2


def test_a_slow_member_keeps_its_time_limit_while_it_is_not_sampled():
    minutes = {"north": [70] * 8, "south": [20] * 8}
    outcome = play(History(minimum=1, minutes=minutes, fraction=0.5))
    assert outcome.updates == {"north": 4, "south": 4}
    assert outcome.lost_attempts == {"north": 1, "south": 0}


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
