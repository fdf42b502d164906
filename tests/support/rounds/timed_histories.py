"""Plays random trainings whose members are slow, uneven or absent, and prints what each achieved.

`python timed_histories.py SEED...` prints one line of JSON for each seed. It uses whichever
operator and simulator are on PYTHONPATH, so that `release_comparison` can run it on a release too.
That is why it does not use `TimedWorld`, and imports only what 0.8.0 already had.
"""

import json
import random
import sys
from collections import Counter
from dataclasses import asdict, dataclass, field
from datetime import datetime, timedelta
from unittest import mock

from fedoperator.rounds import wake_up
from fedoperator.rounds.observed import AttemptKey
from fedtrain.contract import Role
from tests.support.rounds.simulator import START, SimulatedCluster, a_cluster

NAMES = ("north", "south", "east", "west", "centre")
ROUNDS = 5
DEADLINE = 60
"""quorum.deadline in minutes, like all times in this module."""
HORIZON = ROUNDS * 12 * DEADLINE
"""When to give up on a training. Without checkpoints, 0.8.0 retried slow members for ever."""
MINUTE = timedelta(minutes=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """A training and all that happens to it. Nothing depends on the time of day, so every version
    meets the same members in each round, however long its earlier rounds took.

    Args:
        minimum: quorum.minimum.
        minutes: How long each member trains in each round.
        absences: For how long a member's pods cannot start, from its invitation to a round.
        checkpoint_every: How often a script saves its progress, if it does.
        nodes: How many members can train at once.
    """

    minimum: int
    minutes: dict[str, list[int]]
    absences: dict[tuple[str, int], int] = field(default_factory=dict)
    checkpoint_every: int | None = None
    nodes: int = len(NAMES)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """Each member's accepted updates, its attempts that were stopped, and the training's time."""

    updates: dict[str, int]
    lost_attempts: dict[str, int]
    minutes: int


def draw_history(seed: int) -> History:
    chance = random.Random(seed)
    names = NAMES[: chance.randint(3, 5)]
    if chance.random() < 0.5:
        typical = chance.choice([50, 65, 75, 110, 130, 200])
        usual = {name: typical * chance.uniform(0.92, 1.1) for name in names}
    else:
        usual = {name: chance.choice([5, 20, 50, 70, 110, 200]) for name in names}
    spread = chance.choice([0, 0.15])
    minutes = {
        name: [round(usual[name] * chance.uniform(1 - spread, 1 + spread)) for _ in range(ROUNDS)]
        for name in names
    }
    if chance.random() < 0.3:  # one member has one bad round
        minutes[chance.choice(names)][chance.randrange(ROUNDS)] *= 2
    absences = {}
    for _ in range(chance.choice([0, 0, 1, 2])):
        absences[chance.choice(names), chance.randint(1, ROUNDS)] = chance.choice([30, 90, 300])
    return History(
        minimum=chance.randint(1, len(names)),
        minutes=minutes,
        absences=absences,
        checkpoint_every=chance.choice([1, 10, 10, None]),
        nodes=chance.randint(2, len(names) - 1) if chance.random() < 0.15 else len(names),
    )


@dataclass
class Player:
    """Starts and ends a cluster's tasks as a history says, and moves the clock between them."""

    history: History
    cluster: SimulatedCluster
    lost_attempts: Counter[str] = field(default_factory=Counter)
    _saved: Counter[tuple[str, int]] = field(default_factory=Counter)
    _returns_at: dict[tuple[str, int], datetime] = field(default_factory=dict)
    _started_at: dict[AttemptKey, datetime] = field(default_factory=dict)

    def run(self) -> None:
        cluster = self.cluster
        until = START + HORIZON * MINUTE
        while True:
            self._end_tasks()
            self._count_stopped_tasks()
            self._start_tasks()
            if cluster.training.status.terminal or cluster.now >= until:
                return
            cluster.now = min(until, *self._list_moments())

    def _end_tasks(self) -> None:
        for key in list(self._started_at):
            if self.cluster.now >= self._find_end(key):
                self.cluster.succeed(key)
                del self._started_at[key]
        self.cluster.settle()

    def _count_stopped_tasks(self) -> None:
        for key in self._started_at.keys() - self.cluster.active_tasks():
            worked = (self.cluster.now - self._started_at.pop(key)) // MINUTE
            self.lost_attempts[key.participant] += 1
            if every := self.history.checkpoint_every:
                self._saved[key.participant, key.round] += worked - worked % every

    def _start_tasks(self) -> None:
        cluster = self.cluster
        for key in list(cluster.jobs):  # in the order of their creation
            is_waiting = key not in self._started_at and not cluster.jobs[key].finished
            if not is_waiting or cluster.now < self._find_return(key):
                continue
            if len(self._started_at) < self.history.nodes:
                cluster.mark_ready(key)
                self._started_at[key] = cluster.now
            else:
                cluster.fail_to_start(key, "Unschedulable")
        cluster.settle()

    def _find_return(self, key: AttemptKey) -> datetime:
        """From when a task's pods can start."""
        invitation = (key.participant, key.round)
        absence = self.history.absences.get(invitation, 0) * MINUTE
        return self._returns_at.setdefault(invitation, self.cluster.now + absence)

    def _find_end(self, key: AttemptKey) -> datetime:
        if key.role is not Role.TRAIN:
            return self._started_at[key] + MINUTE
        needed = self.history.minutes[key.participant][key.round - 1]
        return self._started_at[key] + (needed - self._saved[key.participant, key.round]) * MINUTE

    def _list_moments(self) -> list[datetime]:
        """When something happens next. The operator's wake-ups are rounded up to whole minutes."""
        now, wake_at = self.cluster.now, self.cluster.last_plan.wake_at
        moments = [now + HORIZON * MINUTE]
        for key in self.cluster.active_tasks():
            is_running = key in self._started_at
            moments.append(self._find_end(key) if is_running else self._find_return(key))
        if wake_at is not None:
            moments.append(now + MINUTE * max(1, -((now - wake_at) // MINUTE)))
        return [moment for moment in moments if moment > now]


def play(history: History) -> Outcome:
    names = list(history.minutes)
    members = [{"name": name, "scratch": {"claimName": name}} for name in names]
    quorum = {"minimum": history.minimum, "deadline": f"{DEADLINE}m"}
    rounds = len(history.minutes[names[0]])
    cluster = a_cluster(members, rounds=rounds, quorum=quorum)
    player = Player(history, cluster)
    # The operator polls pods that have not started, which here only costs time.
    with mock.patch.object(wake_up, "STARTUP_GRACE", HORIZON * MINUTE):
        player.run()
    updates = Counter(
        task.name
        for rnd in cluster.rounds.values()
        for task in rnd.status.participants
        if task.state == "Accepted"
    )
    return Outcome(
        updates={name: updates[name] for name in names},
        lost_attempts={name: player.lost_attempts[name] for name in names},
        minutes=(cluster.now - START) // MINUTE,
    )


if __name__ == "__main__":
    for seed in sys.argv[1:]:
        print(json.dumps(asdict(play(draw_history(int(seed))))))
