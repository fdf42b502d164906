"""Random histories in which agents, lines, the gateway and the coordinator fail and return.

    python -m tests.support.rounds.site_histories --count 1000 --seed 0

Every script is quick enough for the deadline, but one *overruns* it if it has to start again,
because its agent was killed, or its consent was withdrawn and given again unseen during an outage.
In some histories a site that the quorum can spare never returns, or never consents.

Each history must keep these rules:

1. It ends, and it succeeds. Only `onMiss: Fail` may fail, and only because a script overran, or a
   site was out of reach for ten deadlines. Waiting for consent is not being out of reach.
2. No site trains a round again that it has finished, unless that attempt overran.
3. A running task whose script did not overrun is late only if the round has enough other results,
   or after ten deadlines. No task at all is late in the 90 s after the coordinator's restart,
   unless it overran.
4. Lateness counts towards quarantine only if the script overran, or its upload was moving.
"""

import argparse
import itertools
import random
import sys
import time
from collections import Counter
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.rounds.observed import AttemptKey
from fedtrain.contract import Role
from tests.support.rounds.simulator import START, a_training, sealed
from tests.support.rounds.site_simulator import STEP, Site, SiteCluster, Work

DEADLINE = timedelta(minutes=2)
_TEN_DEADLINES = 10 * DEADLINE
_MOST_STEPS = 1500
_NAMES = ("north", "south", "east", "west")


@dataclass(frozen=True, slots=True)
class Outage:
    """The `parts` of a `SiteCluster` are down from step `start` until before step `end`."""

    parts: tuple[str, ...]
    start: int
    end: int


def draw_cluster(rng: random.Random) -> tuple[SiteCluster, list[str]]:
    """A training, and the sites of which it can do without one."""
    holders = rng.choice([0, 0, 0, 0, 2, 3])
    names = _NAMES[: 4 if holders else rng.randint(1, 3)]
    remote = names if rng.random() < 0.6 else names[: max(1, len(names) - 1)]
    spec: dict[str, Any] = sealed(4, holders) if holders else {}
    local = spec.get("participants") or [{"name": name} for name in names]
    minimum = 3 if holders else rng.randint(1, len(names))
    spec |= {
        "participants": [
            {"name": p["name"], "site": p["name"]} if p["name"] in remote else p for p in local
        ],
        "rounds": 1 if holders else 2,
        "quorum": {"minimum": minimum, "deadline": "2m", "onMiss": rng.choice(["Retry", "Fail"])},
        "selection": {"fraction": rng.choice([0.3, 1.0])},
    }
    if rng.random() < 0.3:
        spec["evaluation"] = {"by": "Participants"}
    sites = [
        Site(name, rng.randint(1, 2), rng.randint(2, 9), rng.randint(1, 3), rng.random() < 0.5)
        for name in remote
    ]
    cluster = SiteCluster(training=a_training(**spec), sites={site.name: site for site in sites})
    spare = remote[2:] if holders == 2 else remote
    return cluster, list(spare) if minimum < len(names) else []


def draw_outages(rng: random.Random, sites: list[str], spare: list[str]) -> list[Outage]:
    is_laptop = rng.random() < 0.5
    central = [("operator", "gateway"), ("gateway",), ("ingress",)]
    central.append(("operator", "gateway") if is_laptop else ("operator",))
    outages = []
    for _ in range(rng.randint(2, 5)):
        own = (f"{rng.choice(['agent', 'agent', 'line', 'line', 'consent'])} {rng.choice(sites)}",)
        start, length = rng.randint(1, 45), rng.choice([1, 3, 7, 10, 13, 13, 20, 20, 35, 135])
        outages.append(Outage(rng.choice([own, rng.choice(central)]), start, start + length))
    if spare and rng.random() < 0.3:
        part = f"{rng.choice(['agent', 'line', 'consent'])} {rng.choice(spare)}"
        outages.append(Outage((part,), rng.randint(1, 30), _MOST_STEPS))
    return outages


class History:
    """One random history. `run` raises AssertionError if it breaks a rule."""

    def __init__(self, seed: int, *, checks_stability: bool = False) -> None:
        self._rng = random.Random(seed)
        self.cluster, spare = draw_cluster(self._rng)
        self.cluster.checks_stability = checks_stability
        self.outages = draw_outages(self._rng, list(self.cluster.sites), spare)
        self.counts: Counter[str] = Counter()
        self._late: set[AttemptKey] = set()
        self._out_of_reach: Counter[str] = Counter()
        self._may_fail = False

    def run(self) -> Counter[str]:
        with self.cluster.running() as cluster:
            for step in range(_MOST_STEPS):
                down = {p for one in self.outages if one.start <= step < one.end for p in one.parts}
                self.counts.update(f"outages of {p.split()[0]}" for p in down - cluster.down)
                cluster.set_down(*down, says_goodbye=self._rng.random() < 0.5)
                writes = cluster.writes
                cluster.step()
                self._out_of_reach.update(n for n, site in cluster.sites.items() if site.backoff)
                self._out_of_reach.update(n for n in cluster.sites if f"agent {n}" in down)
                if cluster.writes != writes:
                    self._check_late_tasks()
                if cluster.training.status.terminal:
                    break
        status = cluster.training.status
        self._check_repeats()
        assert status.terminal, f"never ends: {status.reason}: {status.message}"
        assert status.phase == "Succeeded" or self._may_fail, f"fails: {status.message}"
        return self.counts + Counter([status.phase])

    def _find_work(self, key: AttemptKey) -> Work:
        return self.cluster.sites[key.participant].work.get(key) or Work()

    def _has_overrun(self, key: AttemptKey) -> bool:
        work = self._find_work(key)
        start = work.first_started_at
        return start is not None and (work.finished_at or self.cluster.now) - start > DEADLINE

    def _check_repeats(self) -> None:
        starts = [(key, at) for key, at in self.cluster.starts if key.role is Role.TRAIN]
        for (old, _), (new, at) in itertools.combinations(starts, 2):
            finished_at = self._find_work(old).finished_at
            is_same = (old.round, old.participant) == (new.round, new.participant)
            if is_same and finished_at is not None and finished_at < at:
                assert self._has_overrun(old), f"trains again: {old}"
                self.counts["trained again after an overrun"] += 1
        self.counts["trainings started at sites"] += len(starts)

    def _check_late_tasks(self) -> None:
        for rnd in self.cluster.rounds.values():
            status = rnd.status
            groups = {Role.TRAIN: status.participants, Role.OPEN: status.openings}
            for role, tasks in (groups | {Role.EVALUATE: status.evaluation}).items():
                for task in (task for task in tasks if task.state == "Late"):
                    key = AttemptKey(role, rnd.spec.round, task.name, task.attempt)
                    if key not in self._late and task.name in self.cluster.sites:
                        self._late.add(key)
                        self._check_late(key, task, status)

    def _check_late(self, key: AttemptKey, task: TaskStatus, status: RoundStatus) -> None:
        cluster, spec = self.cluster, self.cluster.training.spec
        is_strict = key.role is Role.TRAIN and spec.quorum.on_miss == "Fail"
        if self._has_overrun(key):
            self._may_fail |= is_strict
            self.counts["late after an overrun"] += 1
            return
        is_restarted = cluster.watching_since > START
        since_restart = cluster.now - cluster.watching_since
        assert not is_restarted or since_restart.total_seconds() >= 90, f"late at a restart: {key}"
        is_uploading = cluster.progress[key].reason == "Uploading"
        assert task.failure == "Free" or is_uploading or task.started_at is None, f"blamed: {key}"
        has_others = {
            Role.TRAIN: spec.quorum.minimum
            <= sum(p.state in ("Reported", "Accepted") for p in status.participants),
            Role.OPEN: len(spec.key_holders) == 3,
            Role.EVALUATE: any(one.state == "Reported" for one in status.evaluation),
        }[key.role]
        if has_others or (task.started_at is None and key.role is not Role.TRAIN):
            self.counts["late while the round could go on"] += 1
            return
        # The ten deadlines of a running task include the one in which it ran.
        waited = self._out_of_reach[task.name] * STEP + 2 * DEADLINE
        is_patient = is_strict or key.role is not Role.TRAIN
        assert is_patient, f"discards: {key}: {task.message}"
        assert waited >= _TEN_DEADLINES, f"discards: {key}: {task.message}"
        self._may_fail |= is_strict
        self.counts["late after ten deadlines out of reach"] += 1


def main() -> int:
    name = "python -m tests.support.rounds.site_histories"
    parser = argparse.ArgumentParser(prog=name, description="Try random histories with sites.")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first history")
    parser.add_argument("--count", type=int, default=10**9)
    parser.add_argument("--seconds", type=float, default=600.0)
    given = parser.parse_args()
    counts: Counter[str] = Counter()
    end, failed = time.monotonic() + given.seconds, False
    for seed in range(given.seed, given.seed + given.count):
        if time.monotonic() >= end:
            break
        counts["histories"] += 1
        try:
            counts += History(seed).run()
        except AssertionError as error:
            failed = True
            counts[f"BROKEN, {str(error).partition(':')[0]}"] += 1
            print(f"{error}\nagain: {name} --seed {seed} --count 1")
    for what, count in sorted(counts.items()):
        print(f"{count:6} {what}")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
