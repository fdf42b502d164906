"""A simulated cluster with resident pods: a hub sends tasks to the pods and reports the results."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from fedoperator.resources.task_result import TaskResult
from fedoperator.rounds.observed import (
    AttemptKey,
    Failure,
    HubReport,
    Observed,
    Problem,
    WorkloadState,
    WorkloadStatus,
)
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import Workload
from fedtrain.contract import BUDGET_SPENT, Role, format_task_id
from fedtrain.hub.idle_pods import IdlePods
from tests.support.rounds.simulator import SimulatedCluster, a_training


@dataclass
class ResidentCluster(SimulatedCluster):
    """A simulated cluster with a hub. hub_tasks: the tasks that the operator last sent to the hub.
    reports: the hub's reports on tasks.

    hub_unreachable: whether the operator cannot reach the hub although the hub runs.
    """

    hub_tasks: dict[AttemptKey, Workload] = field(default_factory=dict)
    reports: dict[AttemptKey, HubReport] = field(default_factory=dict)
    idle: IdlePods = field(default_factory=IdlePods)
    """The hub's own list of resident pods without a task."""
    hub_unreachable: bool = False

    @property
    def hub(self) -> AttemptKey | None:
        alive = [
            i
            for i, job in self.jobs.items()
            if job.resident and i.role is Role.PREPARE and job.state is WorkloadState.READY
        ]
        return alive[-1] if alive else None

    def observed(self, children: tuple[WorkloadStatus, ...] | None = None) -> Observed:
        children = tuple(self.jobs.values()) if children is None else children
        known = self.hub is not None and not self.hub_unreachable
        if not known:
            self.reports.clear()
        self._hub_tick()
        return Observed(
            workloads=children,
            problems=self.problems,
            reports=tuple(self.reports.values()),
            reports_since=self.now if known else None,
        )

    def reconcile(self, *, crash_after: int | None = None, stale_jobs: Any = None) -> Plan:
        self.last_plan = plan = self._decide(
            tuple(self.jobs.values()) if stale_jobs is None else stale_jobs
        )
        for index, write in enumerate(self._writes(plan)):
            if index == crash_after:
                return plan
            self.writes += 1
            write()
        if crash_after is None and self.hub is not None:
            before = self.hub_tasks
            self.hub_tasks = {w.key: w for w in plan.dispatch}
            self.writes += before.keys() != self.hub_tasks.keys()
        if crash_after is None and stale_jobs is None:
            self._assert_stable_after(plan)
        return plan

    @property
    def released(self) -> set[str]:
        """Uids of the Jobs whose pods the hub has told to stop."""
        return {uid for _, uid in self.idle.stopping}

    def _hub_tick(self) -> None:
        """Do what the hub does every few seconds: tell idle pods to stop, and later report these
        pods as expired.
        """
        if self.hub is None:
            self.idle = IdlePods()
            return
        named = {format_task_id(i.role, i.round, i.participant, i.attempt): i for i in self.reports}
        reports = {
            name: {"carrier": self.reports[i].job_uid, "state": self.reports[i].state.value}
            for name, i in named.items()
        }
        tasks = {
            format_task_id(i.role, i.round, i.participant, i.attempt): {"carrier": w.job_uid}
            for i, w in self.hub_tasks.items()
        }
        timeout = self.last_plan.idle_timeout if self.last_plan is not None else None
        for name in self.idle.expire(reports, tasks, timeout, self.now.timestamp()):
            self.reports[named[name]] = replace(self.reports[named[name]], expired=True)

    # Tasks of resident pods -------------------------------------------------------------------

    def job_for(self, identity: AttemptKey) -> AttemptKey | None:
        """The Job whose pods do a task; None if no pod does the task."""
        if identity in self.jobs:
            return None if self.jobs[identity].finished else identity
        workload = self.hub_tasks.get(identity)
        begun = self.reports.get(identity)
        is_own = identity.role.traits.aggregates or identity.role is Role.SCORE
        if workload is None and begun is not None and is_own:
            return self.hub  # the hub finishes an aggregation even if aggregation.shards is edited
        told = (
            workload is not None and (identity.participant, workload.job_uid) in self.idle.stopping
        )
        if told and begun is None:
            return None  # the pod's script has left its loop over rounds
        found = [i for i, job in self.jobs.items() if workload and job.uid == workload.job_uid]
        is_alive = found and not self.jobs[found[0]].finished
        return found[0] if is_alive and self.jobs[found[0]].resident else None

    def active_tasks(self, role: Role | None = None) -> list[AttemptKey]:
        if self.hub is None:
            self.reports.clear()  # the reports were only in the dead hub's memory
        over = {i for i, r in self.reports.items() if r.state is not WorkloadState.READY}
        jobs = [i for i, job in self.jobs.items() if not job.finished and i not in over]
        known = {*self.hub_tasks, *self.reports}
        handed = [i for i in known if i not in over and self.job_for(i) is not None]
        found = sorted({*jobs, *handed}, key=str)
        return [i for i in found if role is None or i.role is role]

    def mark_ready(self, identity: AttemptKey) -> None:
        carrier = self.job_for(identity)
        if carrier is None:
            return
        super().mark_ready(carrier)
        if self.jobs[carrier].resident and identity not in self.reports:
            self._report(identity, carrier, WorkloadState.READY)

    def succeed(self, identity: AttemptKey, *, silent: bool = False, **result: Any) -> None:
        carrier = self.job_for(identity)
        if carrier is None or not self.jobs[carrier].resident:
            if carrier is not None:
                super().succeed(identity, silent=silent, **result)
            return
        self.mark_ready(identity)
        if identity not in self.finished and self.has_no_budget(identity):
            self.fail(identity, Failure.DATA, BUDGET_SPENT)
            return
        if identity not in self.finished:
            self.folders |= self.requested_folders.get(identity, set())
            if identity.role is Role.PREPARE:
                task: Any = self.workloads[identity].task if identity in self.workloads else None
                task = task or self.hub_tasks[identity].task
                self.folders |= set(task.participants)
            told = None if silent else {**self._result(identity), **result}
            state = WorkloadState.SUCCEEDED
            self.finished[identity] = replace(self.jobs[carrier], state=state, result=told)
        before = self.finished[identity]
        if before.failure is None:
            self._report(identity, carrier, WorkloadState.SUCCEEDED, result=before.result)
        else:
            self._fail_task(identity, carrier)

    def fail(
        self,
        identity: AttemptKey,
        failure: Failure = Failure.COUNTED,
        reason: str = "ScriptFailed",
        node: str = "",
        **result: Any,
    ) -> None:
        carrier = self.job_for(identity)
        if carrier is None or not self.jobs[carrier].resident:
            if carrier is not None:
                super().fail(identity, failure, reason, node, **result)
            return
        if identity in self.finished:
            self.succeed(identity)
            return
        self.mark_ready(identity)
        problem = Problem(reason=reason, message=self.message(identity, reason), node=node)
        self.finished[identity] = replace(
            self.jobs[carrier],
            state=WorkloadState.FAILED,
            failure=failure,
            problem=problem,
            result=result or None,
        )
        self._fail_task(identity, carrier)

    def _end_pod(self, identity: AttemptKey, outcome: TaskResult) -> None:
        carrier = self.job_for(identity)
        assert carrier is not None, f"no pod does {identity}"
        if self.jobs[carrier].resident:
            self._fail_job(carrier, outcome.failure, outcome.problem, result=outcome.result)
        else:
            super()._end_pod(identity, outcome)

    def _fail_task(self, identity: AttemptKey, carrier: AttemptKey) -> None:
        """Fail a task. A failed aggregation does not end the hub; any other failed task ends its
        pod.
        """
        done = self.finished[identity]
        assert done.failure is not None, "asked only of what failed"
        if carrier.role is Role.PREPARE and identity != carrier:
            told = {"failure": done.failure, "problem": done.problem, "result": done.result}
            self._report(identity, carrier, WorkloadState.FAILED, **told)
        else:
            self._fail_job(carrier, done.failure, done.problem, result=done.result)

    def _fail_job(
        self, carrier: AttemptKey, failure: Failure, problem: Problem | None, **more: Any
    ) -> None:
        self._replace(carrier, state=WorkloadState.FAILED, failure=failure, problem=problem, **more)
        if carrier.role is Role.PREPARE:
            self.reports.clear()

    def _report(
        self, identity: AttemptKey, carrier: AttemptKey, state: WorkloadState, **more: Any
    ) -> None:
        uid = self.jobs[carrier].uid
        self.reports[identity] = HubReport(
            key=identity, job_uid=uid, state=state, since=self.now, **more
        )

    def _create(self, workload: Workload) -> None:
        super()._create(workload)
        identity = workload.key
        if workload.resident and not self.jobs[identity].resident:
            self.jobs[identity] = replace(self.jobs[identity], resident=True)

    def settle(self, limit: int = 50) -> ResidentCluster:
        super().settle(limit)
        # An old list of Jobs may cause a second Job for a participant; the operator deletes the
        # older Job. At the end of the training, the scripts of both Jobs have a minute to end.
        ends = self.training.status.terminal
        names = [] if ends else [identity.resident for identity in self.resident_jobs()]
        assert len(names) == len(set(names)), "two that stay for one participant"
        return self

    def resident_jobs(self) -> Iterator[AttemptKey]:
        """The unfinished Jobs of resident pods, except the hub."""
        for identity, job in self.jobs.items():
            if job.resident and not job.finished and identity.role is not Role.PREPARE:
                yield identity


def a_resident_cluster(participants: int = 3, **changes: Any) -> ResidentCluster:
    return ResidentCluster(training=a_training(participants, pods="Resident", **changes))
