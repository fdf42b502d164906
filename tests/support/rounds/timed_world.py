"""Plays the scheduler, the nodes and the clock for a simulated cluster whose tasks take time.

Each node has room for one participant. Pods get nodes in the order of their Jobs, and no script
saves checkpoints, so an attempt that is stopped has wasted all of its time.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

import yaml

from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.observed import STARTUP_GRACE, AttemptKey, WorkloadState
from fedtrain.contract import Role
from tests.support.docs import ROOT
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import SimulatedCluster, a_training

MINUTE = timedelta(minutes=1)
BROKEN_NODE = "gpu-0"
FINE_TUNING = {"personalization": {"fineTune": {"parameters": {"epochs": 2, "schedule": "Linear"}}}}


def a_readme_cluster(**changes: Any) -> SimulatedCluster:
    """A cluster with the README's manifest and a fine-tuning. `changes` replace spec fields."""
    (manifest,) = re.findall(r"```yaml\n(apiVersion.*?)```", (ROOT / "README.md").read_text(), re.S)
    spec = TrainingSpec.model_validate(yaml.safe_load(manifest)["spec"] | FINE_TUNING | changes)
    make = ResidentCluster if spec.pods == "Resident" else SimulatedCluster
    return make(training=a_training().replace(spec=spec))


@dataclass
class TimedWorld:
    """Runs a cluster's tasks.

    Args:
        minutes: How long each participant trains in a round, if not for 20 minutes.
        nodes: How many there are.
        shortage: The reason of a Job without a node.
        is_broken: Whether every script crashes on the first node, which the scheduler favors.
        is_cordoned: Whether the first node gets no new pods.
        lingers: Whether scripts keep running after their loop, until their Job is deleted.
    """

    cluster: SimulatedCluster
    minutes: dict[str, float] = field(default_factory=dict)
    nodes: int = 8
    shortage: str = "Unschedulable"
    is_broken: bool = False
    is_cordoned: bool = False
    lingers: bool = False
    stopped: list[AttemptKey] = field(default_factory=list)
    """The attempts that the operator stopped while they ran."""
    crashed: list[AttemptKey] = field(default_factory=list)
    messages: dict[str, str] = field(default_factory=dict)
    """The training's first message for each reason."""
    _placed: dict[AttemptKey, str] = field(default_factory=dict)
    _ends: dict[AttemptKey, datetime] = field(default_factory=dict)

    def run(self, hours: float = 72) -> TimedWorld:
        """Continue until the training has ended, or for so many hours."""
        cluster = self.cluster
        until = cluster.now + timedelta(hours=hours)
        changed_at = cluster.now
        while cluster.now < until and not cluster.training.status.terminal:
            writes = cluster.writes
            self._step()
            if cluster.writes > writes:
                changed_at = cluster.now
            cluster.now = min(until, *self._list_moments(changed_at))
        return self

    def _list_moments(self, changed_at: datetime) -> Iterator[datetime]:
        """To save time, the operator's polls of waiting pods get rarer while nothing changes."""
        now, wake_at = self.cluster.now, self.cluster.last_plan.wake_at
        yield from self._ends.values()
        if wake_at is None:
            yield now + timedelta(days=365)
        elif wake_at - now > STARTUP_GRACE:
            yield wake_at
        else:
            yield now + max(MINUTE, now - changed_at)
        for key in self._ends:
            yield from self._list_full_deadlines(key)

    def _list_full_deadlines(self, key: AttemptKey) -> Iterator[datetime]:
        """A poll that is skipped must not hide a deadline, which is a whole number of hours."""
        if key.role is Role.TRAIN:
            hour = timedelta(hours=1)
            ran = self.cluster.now - (self._ends[key] - self._measure(key))
            yield self.cluster.now + hour - ran % hour

    def _step(self) -> None:
        cluster = self.cluster
        self._end_tasks()
        self._stop_idle_pods()
        self._settle()
        self._start_tasks()
        self._schedule()
        self._settle()
        status = cluster.training.status
        self.messages.setdefault(status.reason, status.message)

    def _settle(self) -> None:
        """Reconcile. If that replaces an old hub, the pods repeat their reports to the new one."""
        cluster = self.cluster
        if not isinstance(cluster, ResidentCluster):
            cluster.settle()
            return
        reports = {key: one for key, one in cluster.reports.items() if key.participant}
        if cluster.settle().hub is None and reports:
            for key in cluster.active_tasks(Role.PREPARE):
                cluster.succeed(key)
            cluster.reports |= reports
            cluster.settle()

    def _end_tasks(self) -> None:
        cluster = self.cluster
        active = cluster.active_tasks()
        for key, end in list(self._ends.items()):
            if key not in active:
                self.stopped.append(key)
                del self._ends[key]
            elif cluster.now >= end:
                cluster.succeed(key)
                del self._ends[key]

    def _stop_idle_pods(self) -> None:
        cluster = self.cluster
        if not isinstance(cluster, ResidentCluster) or self.lingers:
            return
        cluster.observed()  # lets the hub see the time
        for key in list(cluster.resident_jobs()):
            if cluster.jobs[key].uid in cluster.released:
                cluster._replace(key, state=WorkloadState.SUCCEEDED, ended_at=cluster.now)

    def _schedule(self) -> None:
        cluster = self.cluster
        jobs = [key for key, job in cluster.jobs.items() if key.participant and not job.finished]
        self._placed = {key: node for key, node in self._placed.items() if key in jobs}
        for key in jobs:
            if key in self._placed:
                continue
            nodes = [f"gpu-{number}" for number in range(self.nodes)]
            if self.is_cordoned:
                nodes.remove(BROKEN_NODE)
            if free := [node for node in nodes if node not in self._placed.values()]:
                avoided = cluster.workloads[key].avoided_nodes
                self._placed[key] = min(free, key=avoided.count)
                cluster._replace(key, problem=None)
            else:
                cluster.fail_to_start(key, self.shortage)

    def _start_tasks(self) -> None:
        cluster = self.cluster
        for key in sorted(cluster.active_tasks(), key=lambda key: key.round):
            job = self._find_job(key)
            has_room = job in self._placed or not key.participant
            if self.is_broken and self._placed.get(job) == BROKEN_NODE:
                cluster.fail(key, node=BROKEN_NODE)
                self.crashed.append(key)
            elif has_room and job not in map(self._find_job, self._ends):
                cluster.mark_ready(key)
                self._ends[key] = cluster.now + self._measure(key)

    def _find_job(self, key: AttemptKey) -> AttemptKey | None:
        return self.cluster.job_for(key) if isinstance(self.cluster, ResidentCluster) else key

    def _measure(self, key: AttemptKey) -> timedelta:
        spec = self.cluster.training.spec
        rounds = {
            Role.TRAIN: 1,
            Role.PERSONALIZE: spec.fine_tune_rounds or 1,
            Role.ALONE: spec.rounds,
        }
        if key.role not in rounds:
            return MINUTE
        return MINUTE * round(rounds[key.role] * self.minutes.get(key.participant, 20))


def assert_complete(cluster: SimulatedCluster) -> None:
    """Check that the training has succeeded with every update, score and fine-tuned model."""
    status = cluster.training.status
    assert status.phase == "Succeeded", f"round {status.round}: {status.reason}: {status.message}"
    for rnd in cluster.rounds.values():
        assert [(rnd.name, role, task) for role, task in rnd.status.tasks() if task.is_lost] == []
