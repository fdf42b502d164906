"""Simulates sites, their lines and a gateway around `SimulatedCluster`, in steps of ten seconds.

The decisions are the product's: `decide`, the agent's `next_step`, the gateway's `SiteLiveness`,
and the status of remote Jobs. HTTP, files and processes are replaced by counters. The operator
reconciles only after a change or at its `wake_at`, so a forgotten wake-up shows as a hang.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from types import SimpleNamespace
from typing import Any
from unittest import mock

from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import Offer, Progress
from fedoperator.resources import job_status, remote_job_status
from fedoperator.rounds.observed import (
    SITE_AWAY,
    AttemptKey,
    Observed,
    Problem,
    WorkloadState,
    WorkloadStatus,
)
from fedoperator.rounds.workloads import Workload
from fedoperator.sites.agent.steps import Action, TaskState, next_step
from fedoperator.sites.agent.transport.meter import TransferStatus
from fedoperator.sites.gateway import liveness
from fedoperator.sites.records.consent import blockers
from tests.support.rounds.simulator import START, SimulatedCluster

STEP = timedelta(seconds=10)
_LONGEST_BACKOFF = timedelta(seconds=60)
_BROKEN = Problem(reason="GatewayAway", message="is not responding")


@dataclass
class Work:
    """What a site's disk holds of one attempt. The numbers are steps."""

    downloaded: int = 0
    ran: int | None = None
    uploaded: int = 0
    first_started_at: datetime | None = None
    finished_at: datetime | None = None


@dataclass
class Site:
    """A site and how many steps it needs for each part of a task.

    Args:
        has_cluster: Whether its scripts outlive the agent.
    """

    name: str
    download: int = 1
    run: int = 3
    upload: int = 1
    has_cluster: bool = False
    work: dict[AttemptKey, Work] = field(default_factory=dict)
    offers: dict[AttemptKey, OfferedTask] = field(default_factory=dict)
    reported: dict[AttemptKey, Progress] = field(default_factory=dict)
    is_connected: bool = False
    retry_at: datetime = START
    backoff: timedelta = timedelta()


@dataclass
class SiteCluster(SimulatedCluster):
    """A coordinator with sites. The parts that can be `down` are "operator", "gateway", "ingress",
    and for each site "agent NAME", "line NAME" and "consent NAME"."""

    sites: dict[str, Site] = field(default_factory=dict)
    down: frozenset[str] = frozenset()
    progress: dict[AttemptKey, Progress] = field(default_factory=dict)
    offers: dict[AttemptKey, Offer] = field(default_factory=dict)
    starts: list[tuple[AttemptKey, datetime]] = field(default_factory=list)
    """Each start of a script at a site."""
    watching_since: datetime = START
    checks_stability: bool = True
    _liveness: liveness.SiteLiveness | None = None
    _seen: tuple[WorkloadStatus, ...] | None = None

    @contextlib.contextmanager
    def running(self) -> Iterator[SiteCluster]:
        """Start the gateway, with the simulation's clock."""
        with mock.patch.object(liveness, "datetime", SimpleNamespace(now=lambda _: self.now)):
            self._liveness = liveness.SiteLiveness()
            yield self

    def set_down(self, *parts: str, says_goodbye: bool = False) -> None:
        """Let exactly these parts be down."""
        before, self.down = self.down, frozenset(parts)
        if "gateway" in before - self.down:
            self._liveness = liveness.SiteLiveness()
        if "operator" in before - self.down:
            self.watching_since, self._seen = self.now, None
        for site in self.sites.values():
            if f"agent {site.name}" in self.down - before:
                self._stop_agent(site, says_goodbye)

    def step(self) -> None:
        self.now += STEP
        for site in self.sites.values():
            self._step_site(site)
        if "gateway" not in self.down:
            self._review_tasks()
        for key in self.active_tasks():
            if not self.jobs[key].at_site:
                self.succeed(key)
        if "operator" not in self.down:
            self._step_operator()

    # Operator --------------------------------------------------------------------------------

    def observed(self, children: tuple[WorkloadStatus, ...] | None = None) -> Observed:
        return replace(super().observed(children), watching_since=self.watching_since)

    def _step_operator(self) -> None:
        wake_at = None if self.last_plan is None else self.last_plan.wake_at
        is_due = wake_at is not None and self.now >= wake_at
        while (jobs := tuple(self.jobs.values())) != self._seen or is_due:
            self._seen, is_due = jobs, False
            self.reconcile(stale_jobs=None if self.checks_stability else jobs)

    def _create(self, workload: Workload) -> None:
        key, is_new = workload.key, workload.key not in self.jobs
        super()._create(workload)
        if is_new and workload.site is not None:
            self._replace(key, at_site=True)
            self.offers[key], self.progress[key] = Offer.from_workload(workload), Progress()

    # Gateway ---------------------------------------------------------------------------------

    def _list_open(self, site: Site) -> list[AttemptKey]:
        jobs = self.jobs.items()
        return [k for k, job in jobs if k.participant == site.name and not job.finished]

    def _store(self, key: AttemptKey, progress: Progress) -> None:
        if progress == self.progress[key] or key not in self.jobs or self.jobs[key].finished:
            return
        status: Any = {"status": remote_job_status.build_status({}, progress, self.now)}
        self.progress[key] = remote_job_status.read_progress(status)
        self.jobs[key] = job_status.apply_progress(self.jobs[key], self.progress[key])

    def _review_tasks(self) -> None:
        assert self._liveness is not None
        for site in self.sites.values():
            for key in self._list_open(site):
                deadline = self.offers[key].task.deadline
                self._store(key, self._liveness.review(site.name, self.progress[key], deadline))

    def _poll(self, site: Site) -> bool:
        """Let an agent ask for its offers, unless it is backing off; return whether that worked."""
        assert self._liveness is not None
        if self.now < site.retry_at:
            return False
        if not self._has_route(site):
            site.backoff = min(2 * site.backoff or STEP, _LONGEST_BACKOFF)
            site.retry_at = self.now + site.backoff
            return False
        site.backoff, site.offers = timedelta(), {}
        self._liveness.record_contact(site.name, "test")
        for key in self._list_open(site):
            if self.progress[key].reason == SITE_AWAY:
                self._store(key, self.progress[key].without_hold())
            site.offers[key] = OfferedTask(offer=self.offers[key], state=self.progress[key].state)
        return True

    def _has_route(self, site: Site) -> bool:
        return self.down.isdisjoint(("gateway", "ingress", f"line {site.name}"))

    # Agents ----------------------------------------------------------------------------------

    def _stop_agent(self, site: Site, says_goodbye: bool) -> None:
        assert self._liveness is not None
        site.offers, site.reported, site.retry_at, site.is_connected = {}, {}, self.now, False
        for work in site.work.values():
            if work.finished_at is None and not site.has_cluster:
                work.ran = None
        if says_goodbye and self._has_route(site):
            self._liveness.record_goodbye(site.name, "test")

    def _step_site(self, site: Site) -> None:
        for work in site.work.values():
            if work.ran is not None and work.finished_at is None:
                work.ran += 1
                work.finished_at = self.now if work.ran >= site.run else None
        if f"agent {site.name}" in self.down:
            return
        # An agent that has just reconnected reports only in the next step.
        was_connected = site.is_connected
        site.is_connected = is_connected = self._poll(site)
        for key, work in site.work.items():
            if is_connected and key not in site.offers and work.finished_at is None:
                work.ran = None
        for key, offered in site.offers.items():
            self._step_task(site, key, offered, is_connected and was_connected)

    def _step_task(self, site: Site, key: AttemptKey, offered: OfferedTask, is_up: bool) -> None:
        work = site.work.setdefault(key, Work())
        step = next_step(self._describe(site, key, offered, is_up))
        if is_up and step.progress is not None and step.progress != site.reported.get(key):
            site.reported[key] = step.progress
            self._store(key, Progress.from_document(step.progress.to_report(), from_site=True))
        if step.action is Action.START:
            work.ran, work.first_started_at = 0, work.first_started_at or self.now
            self.starts.append((key, self.now))
        elif step.action is Action.END:
            work.ran, work.uploaded, work.finished_at = None, 0, None
        elif step.action is Action.ASK and is_up and "operator" not in self.down:
            work.first_started_at = None  # the coordinator knows that the task starts over
        elif step.action is Action.FETCH and is_up:
            work.downloaded += 1
        elif step.action is Action.SEND and is_up:
            work.uploaded += 1
            if work.uploaded >= site.upload:
                self.succeed(key)

    def _describe(
        self, site: Site, key: AttemptKey, offered: OfferedTask, is_up: bool
    ) -> TaskState:
        work, workload = site.work[key], None
        if work.ran is not None:
            state = WorkloadState.SUCCEEDED if work.finished_at else WorkloadState.READY
            workload = WorkloadStatus(key=key, name="", created_at=START, state=state)
        done, total = (work.uploaded, site.upload) if workload else (work.downloaded, site.download)
        transfer = TransferStatus(
            percent=100 * done // total, total=2**20, problem=None if is_up else _BROKEN
        )
        return TaskState(
            offered=offered,
            blockers=[blockers.UNANSWERED] if f"consent {site.name}" in self.down else [],
            has_model=work.downloaded >= site.download,
            workload=workload,
            reported=site.reported.get(key),
            transfer=transfer if 0 < done < total else None,
        )
