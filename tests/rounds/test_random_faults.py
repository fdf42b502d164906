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
from tests.support.rounds.resident_simulator import ResidentCluster, a_resident_cluster
from tests.support.rounds.simulator import (
    SimulatedCluster,
    a_cluster,
    sealed,
    sharing_noise,
    with_a_budget,
)
from tests.support.tiers import some

pytestmark = pytest.mark.thorough

PLAYS, MOVES = 10, 60
FAILURES = (Failure.FREE, Failure.COUNTED, Failure.DATA)


class RandomFaults:
    """One simulated training with random faults; the seed decides the spec and all faults."""

    def __init__(
        self,
        make: Callable[..., SimulatedCluster],
        seed: str,
        *,
        private: bool = False,
        seals: bool = False,
        abandons: bool = False,
        only_evaluates: bool = False,
        shares_noise: bool = False,
    ) -> None:
        self.rng = random.Random(seed)
        self.minimum = 3 if seals else 2
        changes = {
            "evaluation": self.rng.choice([None, {"by": "Participants"}, {"by": "north"}]),
            "personalization": self.rng.choice([None, {"fineTune": {}}]),
        }
        if changes["evaluation"] == {"by": "Participants"} and sum(seed.encode()) % 2:
            changes["evaluation"] = {"baselines": ["Initial", "Alone"]}
        if private:
            changes = {"evaluation": {"evaluator": {"name": "registry"}, "every": 2}}
        if private and shares_noise and sum(seed.encode()) % 4:
            changes = {"evaluation": {"baselines": ["Alone"]}, "personalization": {"fineTune": {}}}
        if only_evaluates:
            who = [None, {"by": "north"}, {"evaluator": {"name": "registry"}}, {"every": 2}]
            changes = {"evaluation": self.rng.choice(who)}
        count = self.rng.randint(self.minimum, 4)
        holders = self.rng.choice([2, 3]) if abandons else 3
        changes |= sealed(count, holders, allowAbandonedUntil=1000) if seals else {}
        if shares_noise:
            changes |= sharing_noise(count, allowAbandonedUntil=1000)
            self.minimum = self.rng.choice([3, count])
            changes["quorum"] = {"minimum": self.minimum}
        parties = changes.pop("participants", count)
        self.cluster = make(
            parties,
            rounds=0 if only_evaluates else self.rng.randint(1, 3),
            retries=self.rng.randint(0, 2),
            quarantine={"after": self.rng.randint(0, 2), "rounds": self.rng.randint(1, 3)},
            **{
                "quorum": {"minimum": 2},
                **{name: value for name, value in changes.items() if value},
            },
        )
        if shares_noise:
            self.cluster.budget_attempts = self.rng.choice([1, 2, 4]) if private else 1000
        elif private:
            with_a_budget(self.cluster, budget_attempts=self.rng.randint(1, 4))
        if sum(seed.encode()) % 3:
            self.cluster.counting = {"north", "south", "east", "west", "registry"}
        self.seen = [tuple(self.cluster.jobs.values())]
        self.moves = [
            *[self.reconcile] * 6,
            *[self.reconcile_with_stale_jobs] * 2,
            *[self.mark_ready] * 2,
            *[self.succeed] * 3,
            *[self.all_goes_well] * 2,
            self.fail,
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
        if isinstance(self.cluster, ResidentCluster):
            self.moves += [self.the_hub_dies, self.a_report_is_lost, self.has_another_patience]

    def run(self) -> SimulatedCluster:
        for _ in range(MOVES):
            self.rng.choice(self.moves)()
        if self.cluster.training.spec.suspend:
            self.cluster.edit_spec(suspend=False)
        return self.cluster.run_to_end()

    def reconcile(self) -> None:
        self.cluster.reconcile(crash_after=self.rng.choice([None, None, 0, 1, 2, 3]))
        self.seen.append(tuple(self.cluster.jobs.values()))

    def reconcile_with_stale_jobs(self) -> None:
        self.cluster.reconcile(stale_jobs=self.rng.choice(self.seen[-4:]))

    def mark_ready(self) -> None:
        if live := self.cluster.active_tasks():
            self.cluster.mark_ready(self.rng.choice(live))

    def succeed(self) -> None:
        if live := self.cluster.active_tasks():
            self.cluster.succeed(self.rng.choice(live), silent=self.rng.random() < 0.2)

    def all_goes_well(self) -> None:
        """Let all tasks succeed for a while, so that trainings reach their last phases."""
        self.cluster.succeed_all()

    def fail(self) -> None:
        if live := self.cluster.active_tasks():
            self.cluster.fail(self.rng.choice(live), self.rng.choice(FAILURES), "Broken")

    def spends_budget_and_fails(self) -> None:
        """Let a pod die after it has written the spent privacy budget into its ledger, and before
        it reports.
        """
        if live := self.cluster.active_tasks(Role.TRAIN):
            died = self.rng.choice(live)
            self.cluster.ledger[died.participant] += died not in self.cluster.finished
            self.cluster.fail(died, Failure.COUNTED, "Broken")

    def a_key_holder_is_missing(self) -> None:
        """Let the pods of a key holder fail, or find an update without a valid signature."""
        if live := self.cluster.active_tasks(Role.OPEN):
            if self.rng.random() < 0.8:
                self.cluster.fail(self.rng.choice(live), Failure.DATA, "SeedsInvalid")
            else:
                # After the hub has lost its reports, an earlier round's opening is active again.
                opened = self.cluster.round(max(key.round for key in live))
                name = self.rng.choice(opened.status.candidates).name
                holder = self.rng.choice(live)
                self.cluster.fail(holder, Failure.VERDICTS, "NotSigned", unsigned=[name])

    def a_key_holder_refuses(self) -> None:
        if live := self.cluster.active_tasks(Role.OPEN):
            reason = self.rng.choice(["SetChanged", "TasksDiffer", "TooFewUpdates"])
            self.cluster.fail(self.rng.choice(live), Failure.CONTRACT, reason)

    def loses_a_round(self) -> None:
        """Let one participant lose the round while all others succeed, to cause a quarantine."""
        if live := self.cluster.active_tasks(Role.TRAIN):
            self.cluster.fail(live[0], Failure.DATA, "NotFinite")
            for _ in range(3):
                self.cluster.succeed_all()

    def is_deleted(self) -> None:
        if left := sorted((i for i, j in self.cluster.jobs.items() if not j.finished), key=str):
            del self.cluster.jobs[self.rng.choice(left)]

    def time_passes(self) -> None:
        self.cluster.advance_time(seconds=self.rng.choice([1, 30, 700, -3600]))

    def is_suspended_or_resumed(self) -> None:
        self.cluster.edit_spec(suspend=self.rng.random() < 0.3)

    def is_evicted(self) -> None:
        """Let a queue evict a Job; the queue admits the Job again later."""
        if left := sorted((i for i, j in self.cluster.jobs.items() if not j.finished), key=str):
            self.cluster.mark_queued(self.rng.choice(left))

    def is_edited(self) -> None:
        image, memory = self.rng.choice(["digits", "newer"]), self.rng.choice(["1Gi", "2Gi"])
        changes = {
            "trainer": {"image": image, "command": ["torchrun", "train.py"]},
            "aggregation": {
                "shards": self.rng.choice([1, 2]),
                "resources": {"requests": {"memory": memory}},
            },
            "quorum": {"minimum": self.minimum, "deadline": self.rng.choice([None, "10m"])},
        }
        field = self.rng.choice(sorted(changes))
        self.cluster.edit_spec(**{field: changes[field]})

    def has_another_patience(self) -> None:
        self.cluster.edit_spec(idleTimeout=self.rng.choice([None, "1m", "5m"]))

    def the_hub_dies(self) -> None:
        assert isinstance(self.cluster, ResidentCluster)
        if self.cluster.hub is not None:
            self.cluster._fail_job(self.cluster.hub, self.rng.choice(FAILURES[:2]), None)

    def a_report_is_lost(self) -> None:
        assert isinstance(self.cluster, ResidentCluster)
        if reports := sorted(self.cluster.reports, key=str):
            lost = self.rng.choice(reports)
            if lost in self.cluster.hub_tasks:
                del self.cluster.reports[lost]


def assert_ended_well(cluster: SimulatedCluster, seed: str) -> None:
    """Check that all rounds were published or abandoned, or all rounds for which the participants
    had privacy budget.
    """
    status, spec = cluster.training.status, cluster.training.spec
    abandoned = [r.spec.round for r in cluster.rounds.values() if r.status.phase == "Abandoned"]
    assert (status.abandoned_rounds or []) == abandoned, seed
    if spec.rounds in abandoned:
        assert (status.phase, status.reason) == ("Failed", "LastRoundAbandoned"), seed
        return
    accepted = {
        p.name
        for r in cluster.rounds.values()
        for p in r.status.participants
        if p.state == "Accepted"
    }
    assert cluster.round().contributors == accepted, seed
    if status.phase == "Succeeded":
        final = cluster.round(status.global_model.round).status.participants
        lost = {p.name for p in final if p.is_lost} & accepted & spec.by_name.keys()
        at_end = set(status.missing_at_end or ())
        assert lost <= at_end <= accepted - {p.name for p in final if not p.is_lost}, seed
        lacks_somebody = accepted != set(spec.by_name) or bool(at_end)
        assert status.message.startswith("Succeeded without") == lacks_somebody, seed
    if status.reason != BUDGET_SPENT:
        assert (status.phase, status.global_model.round) == ("Succeeded", spec.rounds), seed
        return
    last = status.global_model.round
    newest = max(set(range(status.round)) - set(abandoned))
    assert (status.phase, last) == ("Succeeded" if last else "Failed", newest), seed
    assert not last or cluster.round(last).status.evaluation, seed
    if spec.fine_tune is not None and 0 < last == status.round - 1:
        final = cluster.round(last).status
        assert len(final.personalization) == len(final.alone) == len(spec.participants), seed
    have_none = {name for name in cluster.ledger if cluster.ledger[name] >= cluster.budget_attempts}
    assert len(spec.participants) - len(have_none) < spec.quorum.minimum, seed


@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
@pytest.mark.parametrize("group", some(range(12), of=6))
def test_a_training_finishes_under_any_sequence_of_faults(
    make: Callable[..., SimulatedCluster], group: int
) -> None:
    for number in range(PLAYS):
        seed = f"{group}-{number}"
        try:
            kind = {0: {"private": True}, 1: {"seals": True}}.get(number % 3, {})
            cluster = RandomFaults(make, seed, **kind).run()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        assert_ended_well(cluster, seed)


@pytest.mark.release
@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_without_rounds_nothing_is_trained_and_success_needs_one_evaluation(
    make: Callable[..., SimulatedCluster],
) -> None:
    phases = set()
    for number in range(6 * PLAYS):
        seed, kind = f"evaluates-{number}", {0: {"private": True}, 1: {"seals": True}}
        cluster = RandomFaults(make, seed, only_evaluates=True, **kind.get(number % 4, {})).run()
        status, record = cluster.training.status, cluster.round(0).status
        assert (len(cluster.rounds), status.round, status.global_model.round) == (1, 0, 0), seed
        roles = {key.role for key in cluster.created}
        assert roles <= {Role.PREPARE, Role.INIT, Role.EVALUATE, Role.SCORE}, seed
        reported = [task.state == "Reported" for task in record.evaluation]
        assert status.phase == ("Succeeded" if any(reported) else "Failed"), seed
        is_partial = any(reported) and not all(reported)
        assert status.message.startswith("Succeeded without") == is_partial, seed
        assert status.metrics == record.metrics, seed
        phases.add(status.phase)
    assert phases == {"Succeeded", "Failed"}


@pytest.mark.release
@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_random_faults_with_abandoned_rounds_finish_and_sum_only_equal_tasks(
    make: Callable[..., SimulatedCluster],
) -> None:
    abandoned = 0
    for number in range(PLAYS):
        seed = f"abandons-{number}"
        cluster = RandomFaults(make, seed, seals=True, abandons=True).run()
        assert_ended_well(cluster, seed)
        abandoned += len(cluster.training.status.abandoned_rounds or ())
        for record in cluster.rounds.values():
            chosen = record.status.candidates
            summed = (AttemptKey(Role.TRAIN, record.spec.round, c.name, c.attempt) for c in chosen)
            tasks = [
                cluster.workloads[identity].task
                for identity in summed
                if identity in cluster.workloads
            ]
            assert len({(t.deadline, t.sealing["minimum"]) for t in tasks}) <= 1, seed
    assert abandoned


@pytest.mark.release
@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_random_faults_with_shared_noise_end_within_the_rounds_of_the_budget(
    make: Callable[..., SimulatedCluster],
) -> None:
    reasons = set()
    for number in range(PLAYS):
        seed, kind = f"shares-{number}", {"private": number % 3 > 0, "abandons": number % 2 > 0}
        cluster = RandomFaults(make, seed, seals=True, shares_noise=True, **kind).run()
        assert_ended_well(cluster, seed)
        reasons.add(cluster.training.status.reason)
        for key, workload in cluster.workloads.items():
            if key.role is Role.TRAIN:
                assert workload.task.shared_noise == {"rate": 0.25}, seed
                assert key.round <= workload.task.budget["rounds"], seed
        for record in cluster.rounds.values():
            assert all(p.samples is None for p in record.status.participants), seed
    assert {"AllRoundsDone", BUDGET_SPENT} <= reasons


@pytest.mark.parametrize(
    ("seed", "seals"),
    [
        ("more-701", False),
        ("more-898", False),
        ("more-1394", False),
        ("held-3768", False),
        ("december-1-118", True),
        ("held-176", True),
        ("held-194", True),
    ],
)
def test_a_fault_sequence_that_once_failed_now_finishes(seed: str, seals: bool) -> None:
    """The hub waits in a queue in the simulations 701 and 898. Simulation 1394 has a round that
    `decide` no longer reads, and simulation 3768 has two aggregators. In simulation 118 a key
    holder fails while the hub is missing, and in 176 a queue turns resident pods off at such a
    time. In simulation 194 a key holder refuses an update of a round that is already published.
    """
    cluster = RandomFaults(a_resident_cluster, seed, seals=seals).run()
    assert cluster.training.status.phase == "Succeeded"


def test_a_training_that_is_blocked_while_its_hub_restarts_keeps_its_first_message() -> None:
    faults = RandomFaults(a_resident_cluster, "fresh-298", only_evaluates=True, seals=True)
    assert faults.run().training.status.phase == "Succeeded"
