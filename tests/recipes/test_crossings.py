"""The defaults stay right where features meet.

Each seed draws a recipe, unequal members, a sample, a budget, a member in trouble and a second
training. The operator's `decide` runs it on a simulated cluster, and the recipes' own code says
which records each accepted update has trained on.
"""

import itertools
import math
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

import pytest

from fedoperator.api.training import Training
from fedoperator.rounds.model import continuation
from fedoperator.rounds.observed import AttemptKey
from fedoperator.rounds.status import outlook
from fedoperator.rounds.workloads import Workload
from fedtrain import Round
from fedtrain.contract import Role
from fedtrain.distributed.collective import SingleRank
from fedtrain.recipes.settings import Settings
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.text_classification.settings import ClassifierSettings
from fedtrain.recipes.token_classification.settings import TaggerSettings
from fedtrain.recipes.training import order
from fedtrain.recipes.training.batches import shuffle_epochs
from fedtrain.recipes.training.context import TaskContext
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, with_a_budget
from tests.support.tiers import for_release

SETTINGS = {kind.recipe: kind for kind in (SFTSettings, ClassifierSettings, TaggerSettings)}
STEP = timedelta(minutes=20)
"""How long an attempt runs."""
PATIENCE = timedelta(hours=8)
"""A training that is blocked in one round for so long will not continue by itself."""
ABSENCES = ("Unschedulable", "ImagePullFailed", "ClaimMissing")
TROUBLES = (None, *ABSENCES, "crashes", "crashes after checkpoints", "full cluster")
LASTING = (*ABSENCES, "crashes")


@dataclass(frozen=True, kw_only=True)
class Crossing:
    """`records` has those of each member, and `trouble` happens to the member `unlucky`."""

    recipe: str
    records: dict[str, int]
    fraction: float
    rounds: int
    has_budget: bool
    trouble: str | None
    unlucky: str
    deadline: str | None
    has_alone: bool
    is_second: bool
    seed: int

    @property
    def invited(self) -> int:
        return math.ceil(round(self.fraction * len(self.records), 6))

    @property
    def present(self) -> list[str]:
        return [n for n in self.records if n != self.unlucky or self.trouble not in LASTING]


def draw_crossing(seed: int) -> Crossing:
    chance = random.Random(seed)
    names = [f"m{number}" for number in range(chance.choice([2, 3, 4, 5, 7, 10, 11]))]
    fraction = chance.choice([1, 1, 0.25, 0.3, 0.5, 0.9])
    cycles = chance.choice([2, 2, 2.5, 3, 5])
    return Crossing(
        recipe=chance.choice(["SFT", *SETTINGS]),
        records={name: round(10 ** chance.uniform(1.2, 3)) for name in names},
        fraction=fraction,
        rounds=math.ceil(cycles * len(names) / math.ceil(fraction * len(names))),
        has_budget=chance.random() < 0.25,
        trouble=chance.choice(TROUBLES),
        unlucky=chance.choice(names),
        deadline=chance.choice([None, None, "1h"]),
        has_alone=chance.random() < 0.3,
        is_second=chance.random() < 0.3,
        seed=seed,
    )


def build_cluster(crossing: Crossing, earlier: Training | None = None) -> SimulatedCluster:
    recipe: dict[str, Any] = {"name": crossing.recipe, "data": {"files": ["*"], "holdOut": 0.1}}
    if crossing.recipe != "SFT":
        recipe["labels"] = ["a", "b"]
    cluster = a_cluster(
        [{"name": name} for name in crossing.records],
        rounds=crossing.rounds,
        recipe=recipe,
        trainer={"image": "recipes"},
        adapters={},
        model={"base": {"claimName": "base"}} | ({"from": earlier.name} if earlier else {}),
        selection={"fraction": crossing.fraction, "seed": crossing.seed},
        quorum={"deadline": crossing.deadline},
        evaluation={"baselines": ["Alone"]} if crossing.has_alone else {},
    )
    if earlier is not None:
        cluster.training = continuation.pin(cluster.training, earlier)
    return with_a_budget(cluster, crossing.rounds) if crossing.has_budget else cluster


@dataclass
class World:
    """Starts and ends the tasks of a crossing. Every task that runs takes one `STEP`."""

    crossing: Crossing
    cluster: SimulatedCluster
    most_tasks: int = 0
    """The most training tasks that had pods at once."""
    crashed_at: dict[int, datetime] = field(default_factory=dict)
    longest_wait: timedelta = timedelta()
    """The longest time from a crash to the member's next attempt in that round."""
    full_until: datetime | None = None

    def run(self) -> World:
        cluster, number, since = self.cluster, 0, self.cluster.now
        while not cluster.settle().training.status.terminal:
            if cluster.training.status.round != number:
                number, since = cluster.training.status.round, cluster.now
            waited = cluster.now - since
            if waited > PATIENCE and cluster.training.status.phase == "Blocked":
                break
            assert waited < 10 * PATIENCE, f"it hangs unblocked: {cluster.training.status.message}"
            self._step()
        return self

    def _step(self) -> None:
        cluster = self.cluster
        self.most_tasks = max(self.most_tasks, len(cluster.active_tasks(Role.TRAIN)))
        running = []
        for key in cluster.active_tasks():
            if reason := self._find_obstacle(key):
                cluster.fail_to_start(key, reason)
            else:
                cluster.mark_ready(key)
                running.append(key)
        cluster.settle().now += STEP
        for key in running:
            self._end(key)

    def _find_obstacle(self, key: AttemptKey) -> str | None:
        crossing, now = self.crossing, self.cluster.now
        if crossing.trouble == "full cluster" and (key.role, key.round) == (Role.TRAIN, 2):
            self.full_until = self.full_until or now + PATIENCE / 2
            return "Unschedulable" if now < self.full_until else None
        is_absent = crossing.trouble in ABSENCES and key.participant == crossing.unlucky
        return crossing.trouble if is_absent else None

    def _end(self, key: AttemptKey) -> None:
        crossing, cluster = self.crossing, self.cluster
        is_unlucky = (key.role, key.participant) == (Role.TRAIN, crossing.unlucky)
        if is_unlucky and key.round in self.crashed_at:
            waited = cluster.jobs[key].created_at - self.crashed_at[key.round]
            self.longest_wait = max(self.longest_wait, waited)
        is_early = key.attempt <= (1 if crossing.deadline else 4)  # more would miss the deadline
        if is_unlucky and crossing.trouble == "crashes":
            cluster.fail(key)
        elif is_unlucky and crossing.trouble == "crashes after checkpoints" and is_early:
            cluster.fail(key, **({} if crossing.has_budget else {"advanced": True}))
            self.crashed_at[key.round] = cluster.now
        else:
            cluster.succeed(key)


def play(crossing: Crossing) -> World:
    earlier = None
    if crossing.is_second:
        first = build_cluster(crossing).edit_spec(rounds=1).run_to_end()
        earlier = first.training.replace(name="first")
    return World(crossing, build_cluster(crossing, earlier)).run()


def list_updates(cluster: SimulatedCluster, name: str) -> Iterator[Workload]:
    """The workloads of a member's accepted updates."""
    for rnd in cluster.rounds.values():
        for task in rnd.status.participants:
            if (task.name, task.state) == (name, "Accepted"):
                yield cluster.workloads[AttemptKey(Role.TRAIN, rnd.spec.round, name, task.attempt)]


def read_task(workload: Workload) -> tuple[Round, Settings]:
    """The round and the settings that a recipe makes of a workload."""
    task, kind = workload.task, SETTINGS[workload.training.spec.recipe.name]
    unused = dict.fromkeys(("seed", "deadline", "state", "_checkpointer", "_proximal", "_submit"))
    rnd = Round(
        number=task.round, participant=task.participant, parameters=task.parameters, **unused
    )
    return rnd, kind.parse(workload.trainer.args, task.parameters)


def count_draws(cluster: SimulatedCluster, name: str, records: int) -> list[int]:
    """How often the accepted updates have trained on each of a member's records."""
    drawn: Counter[int] = Counter()
    for workload in list_updates(cluster, name):
        own = order.choose_slice(*read_task(workload), records, SingleRank())
        drawn.update(itertools.islice(shuffle_epochs(records, own.first, own.start), own.count))
    return [drawn[index] for index in range(records)]


def check_end(world: World) -> Iterator[str]:
    crossing, training = world.crossing, world.cluster.training
    if training.status.phase == "Succeeded":
        return
    causes = outlook.list_causes(training, list(world.cluster.rounds.values()))
    if training.status.phase != "Blocked" or crossing.unlucky not in {one.name for one in causes}:
        yield f"it names nobody who must act: {training.status.message}"
    if math.ceil(0.9 * crossing.invited) <= len(crossing.present):
        yield f"it is blocked although others could train: {training.status.message}"


def check_tasks(world: World) -> Iterator[str]:
    crossing = world.crossing
    if world.most_tasks > crossing.invited:
        yield f"it ran more tasks than its sample: {world.most_tasks}"
    if world.longest_wait > STEP and not crossing.has_budget:
        yield f"a member that advances had to wait: {world.longest_wait}"
    for key, workload in world.cluster.workloads.items():
        if key.role not in (Role.TRAIN, Role.ALONE):
            continue
        records = crossing.records[key.participant]
        context = TaskContext(task=workload.task)
        if warning := order.find_warning(*read_task(workload), records, context):
            yield f"the defaults cause a warning in {key.role}: {warning}"
        if (
            crossing.has_budget
            and workload.task.parameters != workload.training.spec.script_parameters
        ):
            yield "a task with a budget has parameters of its own"


def check_records(world: World) -> Iterator[str]:
    crossing, cluster = world.crossing, world.cluster
    if crossing.has_budget or cluster.training.status.phase != "Succeeded":
        return
    updates = {}
    for name in crossing.present:
        draws = count_draws(cluster, name, crossing.records[name])
        updates[name] = len(list(list_updates(cluster, name)))
        if not min(draws):
            yield f"records are never drawn: {draws.count(0)} of {name}'s {len(draws)}"
        if max(draws) - min(draws) > 1:
            yield f"records are drawn unequally: {name}'s from {min(draws)} to {max(draws)} times"
    if max(updates.values()) - min(updates.values()) > 1:
        yield f"members train unequally often: {updates}"


def list_faults(crossing: Crossing) -> list[str]:
    world = play(crossing)
    return sorted({*check_end(world), *check_tasks(world), *check_records(world)})


@pytest.mark.parametrize(
    "seed", [*range(20), *(pytest.param(seed, marks=for_release) for seed in range(20, 300))]
)
def test_a_training_ends_or_names_who_must_act_and_draws_all_records_evenly(seed):
    crossing = draw_crossing(seed)
    assert list_faults(crossing) == [], crossing
