"""Simulates a training with the operator's function `decide`, and counts the training's pods.

In the simulation every task succeeds, so there are no retries, no quarantines and no early stop."""

import itertools
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any

from fedoperator.api.base import GlobalModel
from fedoperator.api.pod_defaults import BUILT_IN, PodDefaults
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.resources import pod_settings
from fedoperator.rounds.decide import decide
from fedoperator.rounds.jobs import admission
from fedoperator.rounds.model import continuation
from fedoperator.rounds.observed import (
    HUB,
    AttemptKey,
    HubReport,
    Observed,
    WorkloadState,
    WorkloadStatus,
)
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import Workload
from fedtrain.contract import MODEL_FILE, Product, Role, format_task_id, select_retained_tasks

LIMIT = 20_000
"""Maximum of participants times simulated rounds; later rounds are extrapolated."""

_START = datetime(2026, 1, 1, tzinfo=UTC)
_STEP = timedelta(milliseconds=1)
_DIGEST = "blake3:" + 64 * "0"


@dataclass(frozen=True, slots=True, kw_only=True)
class DryRun:
    """The result of a simulated training, not counting pods at sites.

    Attributes:
        invited: the invited participants of each round, from round 1.
        moments: each combination of workloads that run at the same time.
        initializes: whether a participant makes the initial model, here or at its site.
        jobs: peak number of Jobs, including finished ones.
        created: all workloads that got their own pods.
        last_round, is_complete: the last simulated round, and whether it ends the training.
    """

    pods: Mapping[int, Counter[Role]]
    invited: Mapping[int, tuple[str, ...]]
    evaluated: Mapping[int, tuple[str, ...]]
    moments: tuple[tuple[Workload, ...], ...]
    initializes: bool
    jobs: int
    created: tuple[Workload, ...]
    last_round: int
    is_complete: bool


def simulate(
    spec: TrainingSpec, name: str, limit: int = LIMIT, defaults: PodDefaults = BUILT_IN
) -> DryRun:
    rounds = max(min(spec.rounds, limit // len(spec.participants)), min(spec.rounds, 2))
    spec = spec.replace(suspend=False, idle_timeout=None)
    training = Training(name=name, namespace="default", uid="00000000", generation=1, spec=spec)
    sim = _Simulation(admission.pin_defaults(pin_stand_in(training), defaults), defaults)
    while not sim.training.status.terminal and sim.training.status.round <= rounds:
        if not sim.reconcile():
            break
    return DryRun(
        pods={n: counts for n, counts in sim.pods.items() if n <= rounds},
        invited={n: tuple(r.spec.invited) for n, r in sim.rounds.items() if 0 < n <= rounds},
        evaluated={n: tuple(e.name for e in r.status.evaluation) for n, r in sim.rounds.items()},
        moments=tuple(sim.moments.values()),
        initializes=sim.initializes,
        jobs=sim.jobs,
        created=tuple(sim.created),
        last_round=rounds,
        is_complete=rounds == spec.rounds,
    )


def pin_stand_in(training: Training) -> Training:
    """Pretend that the training in spec.model.from has succeeded, if there is one."""
    if training.spec.model.earlier is None:
        return training
    number = training.spec.model.earlier_round
    model = GlobalModel(
        round=1 if number is None else number,
        path=f"earlier/global/1/1/{MODEL_FILE}",
        digest=_DIGEST,
    )
    status = training.status.replace(global_model=model)
    return continuation.pin(training, training.replace(name="earlier", status=status))


@dataclass(slots=True)
class _Simulation:
    """The objects that a cluster would store, and all workloads that were ever created."""

    training: Training
    defaults: PodDefaults
    now: datetime = _START
    rounds: dict[int, FederatedRound] = field(default_factory=dict)
    workloads: dict[AttemptKey, WorkloadStatus] = field(default_factory=dict)
    reports: dict[AttemptKey, HubReport] = field(default_factory=dict)
    pods: dict[int, Counter[Role]] = field(default_factory=dict)
    created: list[Workload] = field(default_factory=list)
    live: dict[AttemptKey, Workload] = field(default_factory=dict)
    moments: dict[tuple[tuple[Role, str], ...], tuple[Workload, ...]] = field(default_factory=dict)
    initializes: bool = False
    jobs: int = 0
    uids: Iterator[int] = field(default_factory=itertools.count)

    def reconcile(self) -> bool:
        """Call `decide` and carry out its plan; all tasks succeed before the next call."""
        number = self.training.status.round
        near = [self.rounds[n] for n in range(number - 1, number + 2) if n in self.rounds]
        plan = decide(self.training, near, self._observe(), self.now)
        changed = plan.status != self.training.status or bool(plan.rounds or plan.create)
        for rnd in plan.rounds:
            version = str(int(rnd.resource_version or 0) + 1)
            self.rounds[rnd.spec.round] = rnd.replace(resource_version=version, uid=rnd.name)
        self.training = self.training.replace(status=plan.status)
        for workload in plan.create:
            self._create(pod_settings.add_default_resources(workload, self.defaults))
        self.jobs = max(self.jobs, len(self.workloads))
        for job in plan.delete:
            self.workloads.pop(job.key, None)
            self.live.pop(job.key, None)
        if plan.idle_timeout is not None:
            self._stop_idle_residents(plan)
        combination = tuple((key.role, key.participant) for key in self.live)
        self.moments.setdefault(combination, tuple(self.live.values()))
        self._complete_tasks(plan)
        self.now += _STEP
        return changed or bool(plan.dispatch)

    def _stop_idle_residents(self, plan: Plan) -> None:
        """The hub stops them, so that the pods of a task such as Alone get their GPUs."""
        busy = {HUB, *(one.key.resident for one in plan.dispatch)}
        for key, workload in list(self.live.items()):
            if workload.resident and key.resident not in busy:
                del self.live[key]

    def _observe(self) -> Observed:
        return Observed(
            workloads=tuple(self.workloads.values()),
            reports=tuple(self.reports.values()),
            reports_since=_START - timedelta(hours=1),
        )

    def _create(self, workload: Workload) -> None:
        key = workload.key
        if key.role is Role.INIT and workload.trainer is not None:
            self.initializes = True
        if workload.site is None:
            # A participant's resident pods go on to train, even if they begin with an evaluation.
            trains = workload.resident and key.participant in self.training.spec.by_name
            role = Role.TRAIN if trains and not self.training.spec.only_evaluates else key.role
            self.pods.setdefault(key.round, Counter())[role] += workload.nodes
            self.created.append(workload)
            self.live[key] = workload
        self.workloads[key] = WorkloadStatus(
            key=key,
            name=workload.name,
            uid=str(next(self.uids)),
            nodes=workload.nodes,
            created_at=self.now,
            resident=workload.resident,
        )

    def _complete_tasks(self, plan: Plan) -> None:
        for key, job in list(self.workloads.items()):
            if job.finished:
                continue
            result = self._result(key)
            if job.resident:
                self.workloads[key] = replace(job, state=WorkloadState.READY)
                if key not in self.reports:
                    self._report(key, job.uid, result)
            else:
                self.workloads[key] = replace(job, state=WorkloadState.SUCCEEDED, result=result)
                self.live.pop(key, None)
        for workload in plan.dispatch:
            if workload.job_uid is not None:
                self._report(workload.key, workload.job_uid, self._result(workload.key))
        reported = {
            format_task_id(i.role, i.round, i.participant, i.attempt): i for i in self.reports
        }
        kept = select_retained_tasks(reported, (), self.training.status.round - 2)
        self.reports = {reported[name]: self.reports[reported[name]] for name in kept}

    def _report(self, key: AttemptKey, job_uid: str, result: Mapping[str, Any]) -> None:
        self.reports[key] = HubReport(
            key=key,
            job_uid=job_uid,
            state=WorkloadState.SUCCEEDED,
            since=self.now,
            result=result,
        )

    def _result(self, key: AttemptKey) -> dict[str, Any]:
        """The result that the task's process would report, with an arbitrary digest."""
        if key.role.traits.aggregates:
            count = len(self.rounds[key.round].status.candidates)
            return {"digest": _DIGEST, "verdicts": "." * count, "reasons": {}}
        if key.role is Role.PREPARE:
            return {}
        if key.role is Role.FETCH:
            return {"digest": _DIGEST, "commit": "0" * 40}
        if key.role.traits.product is Product.METRICS:
            recipe = self.training.spec.recipe  # whether a script reports counts is unknown
            has_counts = bool(recipe and (recipe.labels or recipe.max_new_tokens))
            return {"samples": 1, "metrics": {}, "counts": has_counts}
        return {"digest": _DIGEST, "samples": 1, "metrics": {}}
