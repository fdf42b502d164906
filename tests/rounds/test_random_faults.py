"""A simulated training with random faults always comes to its end.

The state machine of `test_crashes` checks more invariants and shrinks its examples. Simulations
with random faults take a hundredth of the state machine's time, so many simulations reach the
last phases in seconds.
"""

import random
from collections.abc import Callable

import pytest

from fedoperator.rounds.observed import AttemptKey, Failure
from fedtrain.contract import BUDGET_SPENT, Role
from tests.support.nightly import some
from tests.support.rounds.resident_world import ResidentWorld, a_resident_world
from tests.support.rounds.world import World, a_world, sealed, with_a_budget

pytestmark = pytest.mark.thorough

PLAYS, MOVES = 10, 60
FAILURES = (Failure.FREE, Failure.COUNTED, Failure.DATA)


class Player:
    """One simulated training with random faults; the seed decides the spec and all faults."""

    def __init__(
        self,
        make: Callable[..., World],
        seed: str,
        *,
        private: bool = False,
        seals: bool = False,
        abandons: bool = False,
    ) -> None:
        self.dice = random.Random(seed)
        self.minimum = 3 if seals else 2
        changes = {
            "evaluation": self.dice.choice([None, {"by": "Participants"}, {"by": "north"}]),
            "personalization": self.dice.choice([None, {"fineTune": {}}]),
        }
        if changes["evaluation"] == {"by": "Participants"} and sum(seed.encode()) % 2:
            changes["evaluation"] = {"baselines": ["Initial", "Alone"]}
        if private:
            changes = {"evaluation": {"evaluator": {"name": "registry"}, "every": 2}}
        count = self.dice.randint(self.minimum, 4)
        holders = self.dice.choice([2, 3]) if abandons else 3
        changes |= sealed(count, holders) if seals else {}
        parties = changes.pop("participants", count)
        self.world = make(
            parties,
            rounds=self.dice.randint(1, 3),
            retries=self.dice.randint(0, 2),
            quarantine={"after": self.dice.randint(0, 2), "rounds": self.dice.randint(1, 3)},
            **{
                "quorum": {"minimum": 2},
                **{name: value for name, value in changes.items() if value},
            },
        )
        if private:
            with_a_budget(self.world, affords=self.dice.randint(1, 4))
        self.seen = [tuple(self.world.jobs.values())]
        self.moves = [
            *[self.look] * 6,
            *[self.look_at_old_children] * 2,
            *[self.becomes_ready] * 2,
            *[self.succeeds] * 3,
            *[self.all_goes_well] * 2,
            self.fails,
            self.loses_a_round,
            self.is_deleted,
            self.time_passes,
            self.is_suspended_or_resumed,
            self.is_evicted,
            self.is_edited,
        ]
        if private:
            self.moves += [self.spends_budget_and_fails] * 2
        if seals:
            self.moves += [self.a_key_holder_is_missing] * 2
        if abandons:
            self.moves += [self.a_key_holder_refuses, self.all_goes_well] * 3
        if isinstance(self.world, ResidentWorld):
            self.moves += [self.the_hub_dies, self.a_report_is_lost, self.has_another_patience]

    def play(self) -> World:
        for _ in range(MOVES):
            self.dice.choice(self.moves)()
        if self.world.training.spec.suspend:
            self.world.edited(suspend=False)
        return self.world.to_the_end()

    def look(self) -> None:
        self.world.look(crash_after=self.dice.choice([None, None, 0, 1, 2, 3]))
        self.seen.append(tuple(self.world.jobs.values()))

    def look_at_old_children(self) -> None:
        self.world.look(seeing=self.dice.choice(self.seen[-4:]))

    def becomes_ready(self) -> None:
        if live := self.world.live():
            self.world.becomes_ready(self.dice.choice(live))

    def succeeds(self) -> None:
        if live := self.world.live():
            self.world.succeeds(self.dice.choice(live), silent=self.dice.random() < 0.2)

    def all_goes_well(self) -> None:
        """Let all tasks succeed for a while, so that trainings reach their last phases."""
        self.world.all_succeed()

    def fails(self) -> None:
        if live := self.world.live():
            self.world.fails(self.dice.choice(live), self.dice.choice(FAILURES), "Broken")

    def spends_budget_and_fails(self) -> None:
        """Let a pod die after it has written the spent privacy budget into its ledger, and before
        it reports.
        """
        if live := self.world.live(Role.TRAIN):
            died = self.dice.choice(live)
            self.world.ledger[died.participant] += died not in self.world.finished
            self.world.fails(died, Failure.COUNTED, "Broken")

    def a_key_holder_is_missing(self) -> None:
        """Let the pods of a key holder fail, or find an update without a valid signature."""
        if live := self.world.live(Role.OPEN):
            if self.dice.random() < 0.8:
                self.world.fails(self.dice.choice(live), Failure.DATA, "SeedsInvalid")
            else:
                name = self.dice.choice(self.world.record().status.candidates).name
                holder = self.dice.choice(live)
                self.world.fails(holder, Failure.VERDICTS, "NotSigned", unsigned=[name])

    def a_key_holder_refuses(self) -> None:
        if live := self.world.live(Role.OPEN):
            reason = self.dice.choice(["SetChanged", "TasksDiffer", "TooFewUpdates"])
            self.world.fails(self.dice.choice(live), Failure.CONTRACT, reason)

    def loses_a_round(self) -> None:
        """Let one participant lose the round while all others succeed, to cause a quarantine."""
        if live := self.world.live(Role.TRAIN):
            self.world.fails(live[0], Failure.DATA, "NotFinite")
            for _ in range(3):
                self.world.all_succeed()

    def is_deleted(self) -> None:
        if left := sorted((i for i, j in self.world.jobs.items() if not j.finished), key=str):
            del self.world.jobs[self.dice.choice(left)]

    def time_passes(self) -> None:
        self.world.passes(seconds=self.dice.choice([1, 30, 700, -3600]))

    def is_suspended_or_resumed(self) -> None:
        self.world.edited(suspend=self.dice.random() < 0.3)

    def is_evicted(self) -> None:
        """Let a queue evict a Job; the queue admits the Job again later."""
        if left := sorted((i for i, j in self.world.jobs.items() if not j.finished), key=str):
            self.world.is_queued(self.dice.choice(left))

    def is_edited(self) -> None:
        image, memory = self.dice.choice(["digits", "newer"]), self.dice.choice(["1Gi", "2Gi"])
        changes = {
            "trainer": {"image": image, "command": ["torchrun", "train.py"]},
            "aggregation": {
                "shards": self.dice.choice([1, 2]),
                "resources": {"requests": {"memory": memory}},
            },
            "quorum": {"minimum": self.minimum, "deadline": self.dice.choice([None, "10m"])},
        }
        field = self.dice.choice(sorted(changes))
        self.world.edited(**{field: changes[field]})

    def has_another_patience(self) -> None:
        self.world.edited(idleTimeout=self.dice.choice([None, "1m", "5m"]))

    def the_hub_dies(self) -> None:
        assert isinstance(self.world, ResidentWorld)
        if self.world.hub is not None:
            self.world._dies(self.world.hub, self.dice.choice(FAILURES[:2]), None)

    def a_report_is_lost(self) -> None:
        assert isinstance(self.world, ResidentWorld)
        if reports := sorted(self.world.reports, key=str):
            lost = self.dice.choice(reports)
            if lost in self.world.handed:
                del self.world.reports[lost]


def assert_ended_well(world: World, seed: str) -> None:
    """Check that all rounds were published or abandoned, or all rounds for which the participants
    had privacy budget.
    """
    status, spec = world.training.status, world.training.spec
    abandoned = [r.spec.round for r in world.records.values() if r.status.phase == "Abandoned"]
    assert (status.abandoned_rounds or []) == abandoned, seed
    if spec.rounds in abandoned:
        assert (status.phase, status.reason) == ("Failed", "LastRoundAbandoned"), seed
        return
    if status.reason != BUDGET_SPENT:
        assert (status.phase, status.global_model.round) == ("Succeeded", spec.rounds), seed
        return
    last = status.global_model.round
    assert (status.phase, last) == ("Succeeded" if last else "Failed", status.round - 1), seed
    assert not last or world.record(last).status.evaluation, seed
    have_none = {name for name in world.ledger if world.ledger[name] >= world.affords}
    assert len(spec.participants) - len(have_none) < spec.quorum.minimum, seed


@pytest.mark.parametrize("make", [a_world, a_resident_world])
@pytest.mark.parametrize("group", some(range(12), of=6))
def test_every_play_of_faults_comes_to_its_end(make: Callable[..., World], group: int) -> None:
    for number in range(PLAYS):
        seed = f"{group}-{number}"
        try:
            kind = {0: {"private": True}, 1: {"seals": True}}.get(number % 3, {})
            world = Player(make, seed, **kind).play()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        assert_ended_well(world, seed)


@pytest.mark.parametrize("make", [a_world, a_resident_world])
def test_plays_with_abandoned_rounds_end_and_sum_only_equal_tasks(
    make: Callable[..., World],
) -> None:
    abandoned = 0
    for number in range(PLAYS):
        seed = f"abandons-{number}"
        world = Player(make, seed, seals=True, abandons=True).play()
        assert_ended_well(world, seed)
        abandoned += len(world.training.status.abandoned_rounds or ())
        for record in world.records.values():
            chosen = record.status.candidates
            summed = (AttemptKey(Role.TRAIN, record.spec.round, c.name, c.attempt) for c in chosen)
            tasks = [world.made[identity].task for identity in summed if identity in world.made]
            assert len({(t.deadline, t.sealing["minimum"]) for t in tasks}) <= 1, seed
    assert abandoned


@pytest.mark.parametrize(
    ("seed", "seals"),
    [
        ("more-701", False),
        ("more-898", False),
        ("more-1394", False),
        ("held-3768", False),
        ("december-1-118", True),
    ],
)
def test_a_play_that_once_failed_comes_to_its_end(seed: str, seals: bool) -> None:
    """The hub waits in a queue in the simulations 701 and 898. Simulation 1394 has a round that
    `decide` no longer reads, and simulation 3768 has two aggregators. In simulation 118 a key
    holder fails while the hub is missing.
    """
    world = Player(a_resident_world, seed, seals=seals).play()
    assert world.training.status.phase == "Succeeded"
