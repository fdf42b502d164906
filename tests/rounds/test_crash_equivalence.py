"""A training has the same result if the operator dies after any of its writes.

The outcome of each task follows from its identity and a seed. A test can therefore simulate a
training twice: without faults, and with operators that die during a reconcile or see old lists of
Jobs.
"""

import random
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from fedoperator.rounds.observed import AttemptKey, Failure
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, a_spec

pytestmark = [pytest.mark.thorough, pytest.mark.release]

STEPS = 60
FAILURES = [Failure.FREE, Failure.COUNTED, Failure.COUNTED, Failure.DATA, Failure.CONTRACT]
CLOCKS = {"started_at", "durations", "accelerators", "task_ends", "resource_version"}


def _merged(*parts: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for part in parts for name, value in part.items()}


QUORUMS = st.fixed_dictionaries(
    {"minimum": st.integers(1, 3), "onMiss": st.sampled_from(["Retry", "Fail"])},
    optional={"deadline": st.just("10m")},
)
QUARANTINES = st.fixed_dictionaries({"after": st.integers(0, 2), "rounds": st.just(1)})
METRIC = {"metric": "accuracy"}
EVALUATIONS = st.builds(
    lambda who, every: {"evaluation": {**who, "every": every}},
    st.sampled_from([{"by": "Participants"}, {"by": "north"}, {"evaluator": {"name": "judge"}}]),
    st.integers(1, 2),
)
MEASURED = st.sampled_from(
    [
        {},
        {"stop": {**METRIC, "patience": 1}},
        {"stop": {**METRIC, "target": 0.8}},
        {"keep": {"best": 2, **METRIC}},
    ]
)
SPECS = st.builds(
    _merged,
    st.fixed_dictionaries(
        {
            "participants": st.integers(2, 4),
            "rounds": st.sampled_from([3, 2, 1]),
            "retries": st.integers(0, 1),
            "quorum": QUORUMS,
            "quarantine": QUARANTINES,
            "selection": st.fixed_dictionaries({"fraction": st.sampled_from([0.5, 1.0])}),
            "history": st.sampled_from([1000, 2]),
        }
    ),
    st.one_of(st.just({}), st.builds(_merged, EVALUATIONS, MEASURED)),
    st.sampled_from([{}, {"personalization": {"fineTune": {}}}]),
)
EDITS = st.dictionaries(
    st.integers(1, 12),
    st.one_of(
        st.just({"suspend": True}),
        st.fixed_dictionaries({"rounds": st.integers(1, 3)}),
        st.fixed_dictionaries({"participants": st.integers(1, 5)}),
        st.fixed_dictionaries({"quorum": QUORUMS}),
        st.fixed_dictionaries({"quarantine": QUARANTINES}),
    ),
    max_size=3,
)
"""Step of the simulation → the edit of the spec in this step; a suspended training is resumed two
steps later.
"""


@dataclass
class Play:
    """A simulated training with edits and faults.

    life: number of writes after which every operator dies, or None if no operator dies. is_behind:
    whether each operator sees the Jobs as they were before the previous operator's writes.
    """

    cluster: SimulatedCluster
    edits: Mapping[int, Mapping[str, Any]]
    seed: int
    life: int | None = None
    is_behind: bool = False
    since: dict[AttemptKey, int] = field(default_factory=dict)

    def played(self) -> Play:
        for step in range(STEPS):
            self.settles()
            if self.cluster.training.status.terminal:
                break
            if self.is_edited(step):
                # No task ends in the step of an edit, because an edit ends the wait before a failed
                # task's next attempt.
                self.settles()
            else:
                for work in self.cluster.active_tasks():
                    self.goes_on(work, step - self.since.setdefault(work, step))
            self.cluster.advance_time(
                minutes=6
            )  # six minutes are longer than any wait for a next attempt
        return self

    def settles(self) -> None:
        """Let operators die until nothing is left to write; then let one operator send tasks to the
        hub.
        """
        for _ in range(50):
            before = self.cluster.writes
            if self.life is not None:
                self.is_cut_short(self.life)
            self.cluster.reconcile()
            if self.cluster.writes == before:
                return
        raise AssertionError("the operator never comes to rest")

    def is_cut_short(self, life: int) -> None:
        seen = None
        for _ in range(200):
            before, now = self.cluster.writes, tuple(self.cluster.jobs.values())
            self.cluster.reconcile(crash_after=life, stale_jobs=seen if self.is_behind else None)
            if self.cluster.writes == before:
                return
            seen = now
        raise AssertionError("operators that die never come to an end")

    def goes_on(self, work: AttemptKey, steps: int) -> None:
        """Make the task's pods ready, and let the task succeed or fail some steps later."""
        dice = random.Random(f"{self.seed}/{work}")
        self.cluster.mark_ready(work)
        if steps < dice.choice([0, 0, 1, 2]):
            return
        if dice.random() < 0.25:
            self.cluster.fail(work, dice.choice(FAILURES), "Broken")
        elif work.role is Role.AGGREGATE:
            self.folds(work, dice)
        elif work.role in (Role.EVALUATE, Role.PERSONALIZE):
            self.cluster.succeed(work, metrics={"accuracy": dice.choice([0.1, 0.5, 0.9])})
        else:
            self.cluster.succeed(work, samples=dice.randint(1, 9))

    def folds(self, work: AttemptKey, dice: random.Random) -> None:
        """End an aggregation that rejects some updates, or too many for the quorum."""
        candidates = self.cluster.round(work.round).status.candidates
        verdicts = "".join(dice.choice("....a") for _ in candidates)
        told = {"verdicts": verdicts, "reasons": {"a": "NotFinite"}}
        if verdicts.count(".") < self.cluster.training.spec.quorum.minimum:
            self.cluster.fail(work, Failure.VERDICTS, "TooFewAccepted", **told)
        else:
            self.cluster.succeed(work, **told)

    def is_edited(self, step: int) -> bool:
        edit = dict(self.edits.get(step, {}))
        if self.edits.get(step - 2) == {"suspend": True}:
            edit["suspend"] = False
        if "participants" in edit:
            edit["participants"] = a_spec(edit["participants"])["participants"]
        if edit:
            self.cluster.edit_spec(**edit)
        return bool(edit)

    def end(self) -> Any:
        """The final status and FederatedRounds of the training, and all created Jobs, without
        times.
        """
        records = [record.model_dump() for _, record in sorted(self.cluster.rounds.items())]
        created = sorted(map(str, self.cluster.created))
        return _timeless([self.cluster.training.status.model_dump(), *records, created])


def _timeless(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _timeless(one) for key, one in value.items() if key not in CLOCKS}
    if isinstance(value, list):
        return [_timeless(one) for one in value]
    return None if isinstance(value, datetime) else value


@given(
    make=st.sampled_from([a_cluster, a_resident_cluster]),
    spec=SPECS,
    edits=EDITS,
    seed=st.integers(0, 10**6),
    life=st.integers(1, 4),
    is_behind=st.booleans(),
)
@example(  # the edit asks for more updates than there are participants
    make=a_cluster,
    spec={"participants": 2, "quorum": {"minimum": 1}, "selection": {"fraction": 0.5}},
    edits={5: {"quorum": {"minimum": 3}}},
    seed=0,
    life=1,
    is_behind=False,
)
def test_an_operator_that_dies_again_and_again_changes_nothing(
    make, spec, edits, seed, life, is_behind
):
    undisturbed = Play(make(**spec), edits, seed).played()
    disturbed = Play(make(**spec), edits, seed, life, is_behind).played()
    assert disturbed.end() == undisturbed.end()
    # Events may be lost with the operator that should emit them, but no event is repeated or wrong.
    assert Counter(disturbed.cluster.events) <= Counter(undisturbed.cluster.events)
