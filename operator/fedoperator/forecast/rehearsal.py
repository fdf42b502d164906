"""Simulates a training with the operator's function `decide`, and counts the training's pods.

In the simulation every task succeeds, so there are no retries, no quarantines and no early stop."""

import itertools
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any

from fedoperator.api.round import Record
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.decide import decide
from fedoperator.rounds.observed import Child, ChildState, Identity, Observed, Report
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import Workload
from fedtrain.contract import Role, remembered, work_id

LIMIT = 20_000
"""The limit for the number of participants times the number of simulated rounds; `forecast`
estimates the pods of further rounds."""

_START = datetime(2026, 1, 1, tzinfo=UTC)
_STEP = timedelta(milliseconds=1)
_DIGEST = "blake3:" + 64 * "0"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rehearsal:
    """The result of a simulated training; pods at participants' own sites do not count. invited:
    the names of the invited participants, by round, from round 1. most: the workloads at the time
    with the most pods. jobs: maximum number of Jobs at one time, including finished Jobs. made: all
    workloads that got pods of their own. played: the last simulated round; whole: whether `played`
    is the last round of the training."""

    pods: Mapping[int, Counter[Role]]
    invited: Mapping[int, tuple[str, ...]]
    evaluated: Mapping[int, tuple[str, ...]]
    most: tuple[Workload, ...]
    jobs: int
    made: tuple[Workload, ...]
    played: int
    whole: bool

    @property
    def total(self) -> int:
        return sum(counts.total() for counts in self.pods.values())


def rehearsed(spec: TrainingSpec, name: str, limit: int = LIMIT) -> Rehearsal:
    rounds = max(min(spec.rounds, limit // len(spec.participants)), min(spec.rounds, 2))
    training = Training(
        name=name, namespace="default", uid="00000000", generation=1, spec=_undisturbed(spec)
    )
    stage = _Stage(training)
    while not stage.training.status.terminal and stage.training.status.round <= rounds:
        if not stage.look():
            break
    return Rehearsal(
        pods={n: counts for n, counts in stage.pods.items() if n <= rounds},
        invited={n: tuple(r.spec.invited) for n, r in stage.records.items() if 0 < n <= rounds},
        evaluated={n: tuple(e.name for e in r.status.evaluation) for n, r in stage.records.items()},
        most=stage.most,
        jobs=stage.jobs,
        made=tuple(stage.made),
        played=rounds,
        whole=rounds == spec.rounds,
    )


def _undisturbed(spec: TrainingSpec) -> TrainingSpec:
    return spec.model_copy(update={"suspend": False, "idle_timeout": None})


@dataclass(slots=True)
class _Stage:
    """The state of the simulation: the objects that a cluster would store, and all workloads that
    were ever created."""

    training: Training
    now: datetime = _START
    records: dict[int, Record] = field(default_factory=dict)
    children: dict[Identity, Child] = field(default_factory=dict)
    reports: dict[Identity, Report] = field(default_factory=dict)
    pods: dict[int, Counter[Role]] = field(default_factory=dict)
    made: list[Workload] = field(default_factory=list)
    live: dict[Identity, Workload] = field(default_factory=dict)
    most: tuple[Workload, ...] = ()
    jobs: int = 0
    uids: Iterator[int] = field(default_factory=itertools.count)

    def look(self) -> bool:
        """Call `decide` and carry out its plan; all tasks succeed before the next call."""
        number = self.training.status.round
        near = [self.records[n] for n in range(number - 1, number + 2) if n in self.records]
        plan = decide(self.training, near, self._observed(), self.now)
        changed = plan.status != self.training.status or bool(plan.records or plan.create)
        for record in plan.records:
            version = str(int(record.resource_version or 0) + 1)
            self.records[record.spec.round] = record.model_copy(
                update={"resource_version": version, "uid": record.name}
            )
        self.training = self.training.model_copy(update={"status": plan.status})
        for workload in plan.create:
            self._create(workload)
        self.jobs = max(self.jobs, len(self.children))
        for child in plan.delete:
            self.children.pop(child.identity, None)
            self.live.pop(child.identity, None)
        if sum(w.nodes for w in self.live.values()) > sum(w.nodes for w in self.most):
            self.most = tuple(self.live.values())
        self._everybody_succeeds(plan)
        self.now += _STEP
        return changed or bool(plan.handed)

    def _observed(self) -> Observed:
        return Observed(
            children=tuple(self.children.values()),
            reports=tuple(self.reports.values()),
            heard_since=_START - timedelta(hours=1),
        )

    def _create(self, workload: Workload) -> None:
        identity = workload.identity
        if workload.site is None:
            self.pods.setdefault(identity.round, Counter())[identity.role] += workload.nodes
            self.made.append(workload)
            self.live[identity] = workload
        self.children[identity] = Child(
            identity=identity,
            name=workload.name,
            uid=str(next(self.uids)),
            nodes=workload.nodes,
            created_at=self.now,
            resident=workload.stays,
        )

    def _everybody_succeeds(self, plan: Plan) -> None:
        for identity, child in list(self.children.items()):
            if child.finished:
                continue
            result = self._result(identity)
            if child.resident:
                self.children[identity] = replace(child, state=ChildState.READY)
                if identity not in self.reports:
                    self._report(identity, child.uid, result)
            else:
                self.children[identity] = replace(child, state=ChildState.SUCCEEDED, result=result)
                self.live.pop(identity, None)
        for workload in plan.handed:
            if workload.carrier is not None:
                self._report(workload.identity, workload.carrier, self._result(workload.identity))
        told = {work_id(i.role, i.round, i.participant, i.attempt): i for i in self.reports}
        kept = remembered(told, (), self.training.status.round - 2)
        self.reports = {told[name]: self.reports[told[name]] for name in kept}

    def _report(self, identity: Identity, carrier: str, result: Mapping[str, Any]) -> None:
        self.reports[identity] = Report(
            identity=identity,
            carrier=carrier,
            state=ChildState.SUCCEEDED,
            since=self.now,
            result=result,
        )

    def _result(self, identity: Identity) -> dict[str, Any]:
        """The result that the task's process would report, with an arbitrary digest."""
        if identity.role in (Role.GATHER, Role.AGGREGATE):
            count = len(self.records[identity.round].status.candidates)
            return {"digest": _DIGEST, "verdicts": "." * count, "reasons": {}}
        if identity.role is Role.PREPARE:
            return {}
        if identity.role is Role.FETCH:
            return {"digest": _DIGEST, "commit": "0" * 40}
        if identity.role in (Role.EVALUATE, Role.PERSONALIZE, Role.ALONE):
            return {"samples": 1, "metrics": {}}
        return {"digest": _DIGEST, "samples": 1, "metrics": {}}
