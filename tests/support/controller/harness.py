"""Simulates a cluster on a real API server: a namespace with a training and its Jobs.

The API server runs without a Job controller and a kubelet. `ControllerHarness` writes the objects
that a Job controller and a kubelet would write, and the API server validates these objects.
"""

import uuid
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from fedoperator.api import API_VERSION, GROUP, VERSION
from fedoperator.api.pod_defaults import PodDefaults
from fedoperator.controller.commit import Committer
from fedoperator.controller.hub_connections import HubConnections
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.controller.progress_polls import ProgressPolls
from fedoperator.controller.reconcile import Reconciler
from fedoperator.controller.work_queue import ReconcileResult
from fedoperator.kube import api_session, errors
from fedoperator.kube.api_session import ApiSession
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.protocol.offers import Progress
from fedoperator.resources.labels import ROLE_LABEL, is_remote
from fedoperator.resources.remote_job_status import build_status
from fedtrain.contract import Message
from tests.support.controller import job_statuses

Object = dict[str, Any]
OURS = f"/apis/{GROUP}/{VERSION}"
NAME = "digits"


def a_training(participants: Sequence[str] = ("north", "south"), **changes: Any) -> Object:
    """A FederatedTraining as a YAML file would have it; keyword arguments replace top-level
    fields."""
    spec: Object = {
        "rounds": 2,
        "trainer": {"image": "digits:1", "command": ["torchrun", "train.py"]},
        "participants": [{"name": name} for name in participants],
        "exchange": {"size": "1Gi", "accessModes": ["ReadWriteMany"]},
        "quorum": {"minimum": len(participants)},
    }
    return {
        "apiVersion": API_VERSION,
        "kind": "FederatedTraining",
        "metadata": {"name": NAME},
        "spec": {**spec, **changes},
    }


def with_sites(*sites: str, others: Sequence[str] = (), **changes: Any) -> Object:
    """A training in which each participant in `sites` trains at the site of the same name."""
    given: Object = {
        "trainer": {"image": f"digits@sha256:{'a' * 64}", "command": ["torchrun", "train.py"]},
        "exchange": {"claimName": "fedtrain-sites"},
        "quorum": {"minimum": len(sites) + len(others), "deadline": "3h"},
    }
    training = a_training((*sites, *others), **given | changes)
    for participant in training["spec"]["participants"][: len(sites)]:
        participant["site"] = participant["name"]
    return training


class OperatorCrashed(BaseException):
    """Simulates the end of the operator's process; a BaseException, so that no `except Exception`
    catches it.
    """


@dataclass
class ControllerHarness:
    """One namespace with a controller, which reconciles only when the test tells it to."""

    api: ApiSession
    namespace: str = field(default_factory=lambda: f"t-{uuid.uuid4().hex[:10]}")
    clock_offset: timedelta = timedelta()
    name: str = "fedtrain/fedtrain"
    is_leader: bool = True
    progress_port: int = 0
    defaults: PodDefaults = field(default_factory=PodDefaults)
    job_retention: timedelta | None = None
    requests: Counter[str] = field(default_factory=Counter)
    attempted: Counter[str] = field(default_factory=Counter)
    """Number of the operator's requests by method and path, including refused requests."""
    crash_after: int | None = None
    """Number of writes after which the operator dies."""
    request_hook: Callable[[str, str, Any], None] = lambda method, path, body: None
    """A function that may refuse the operator's requests by an error, as a real cluster's webhooks,
    policies and other clients do.
    """

    def __post_init__(self) -> None:
        self._stopped_at: datetime | None = None
        self.telemetry = OperatorMetrics()
        self.restart()

    def restart(self) -> None:
        """Restart the operator: it loses everything that it had in memory."""
        self.telemetry = OperatorMetrics()
        cluster = AsyncKubeClient(_CountingSession(self))  # type: ignore[arg-type]
        committer = Committer(
            cluster,
            lambda: self.is_leader,
            self.telemetry,
            "ctl:1",
            self.name.partition("/")[0],
            (),
            self.clock,
            defaults=self.defaults,
            name=self.name,
        )
        self.woken: list[tuple[str, str]] = []
        self.progress = ProgressPolls(
            cluster, self.telemetry, self.woken.append, self.clock, self.progress_port
        )
        self.reconciler = Reconciler(
            cluster,
            committer,
            self.telemetry,
            HubConnections(lambda key: None),
            self.clock,
            controller_image="ctl:1",
            defaults=self.defaults,
            progress=self.progress,
            job_retention=self.job_retention,
        )

    def clock(self) -> datetime:
        return (self._stopped_at or datetime.now(UTC)) + self.clock_offset

    def advance_time(self, **duration: float) -> None:
        self.clock_offset += timedelta(**duration)

    async def open(self) -> None:
        await self.api.request("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace}})

    # User ------------------------------------------------------------------------------------

    async def apply(self, training: Object) -> Object:
        return await self.api.request("POST", self.path("federatedtrainings"), training)

    async def edit(self, **changes: Any) -> None:
        training = await self.training()
        training["spec"] |= changes
        await self.api.request("PUT", self.path("federatedtrainings", NAME), training)

    async def delete(self, plural: str, name: str) -> None:
        options = {"propagationPolicy": "Background"}
        await self.api.request("DELETE", self.path(plural, name), options)

    async def training(self) -> Object:
        return await self.api.request("GET", self.path("federatedtrainings", NAME))

    async def status(self) -> Object:
        status: Object = (await self.training()).get("status") or {}
        return status

    async def rounds(self) -> list[Object]:
        found = await self.api.request("GET", self.path("federatedrounds"))
        return sorted(found["items"], key=lambda r: r["metadata"]["name"])

    async def jobs(self) -> dict[str, Object]:
        found = await self.api.request("GET", self.path("jobs"))
        return {job["metadata"]["name"]: job for job in found["items"]}

    async def events(self) -> list[tuple[str, str]]:
        found = await self.api.request("GET", self.path("events"))
        return [(event["reason"], event["message"]) for event in found["items"]]

    def path(self, plural: str, *rest: str) -> str:
        groups = {"jobs": "/apis/batch/v1", "networkpolicies": "/apis/networking.k8s.io/v1"}
        groups["podgroups"] = "/apis/scheduling.k8s.io/v1beta1"
        prefix = groups.get(plural, "/api/v1")
        prefix = OURS if plural.startswith("federated") else prefix
        return "/".join([prefix, "namespaces", self.namespace, plural, *rest])

    # Operator --------------------------------------------------------------------------------

    async def reconcile(self) -> ReconcileResult:
        return await self.reconciler.reconcile((self.namespace, NAME))

    async def settle(self) -> None:
        """Reconcile until nothing is left to write, also after a conflict, as the operator's queue
        does. The clock stands still meanwhile, or a backoff could end on a slow machine.
        """
        self._stopped_at = datetime.now(UTC)
        try:
            for _ in range(20):
                before = self.writes
                try:
                    await self.reconcile()
                except errors.Conflict:
                    continue
                if self.writes == before:
                    return
        finally:
            self._stopped_at = None
        raise AssertionError("the operator never stops writing")

    async def check_held(self, permission: str) -> None:
        """Check that the training has not started, and names the permission that it waits for."""
        for _ in range(2):
            with pytest.raises(errors.RequestRejected):
                await self.reconcile()
        status = await self.status()
        assert (status["phase"], status["reason"]) == ("Blocked", "Refused")
        assert permission in status["message"]
        assert not await self.jobs()

    @property
    def writes(self) -> int:
        return sum(count for verb, count in self.requests.items() if not verb.startswith("GET"))

    # Gateway -----------------------------------------------------------------------------------

    async def report(self, name: str, progress: Progress) -> None:
        """Write the status of a remote Job, as the gateway does after a report of the site."""
        job = (await self.jobs())[name]
        document = {**job, "status": build_status(job, progress, datetime.now(UTC))}
        await self.api.request("PUT", self.path("jobs", name, "status"), document)

    # Actions of the Job controller and the kubelet --------------------------------------------

    async def mark_ready(self, name: str) -> None:
        await self._job_status(name, job_statuses.job_ready())

    async def mark_unready(self, name: str) -> None:
        await self._job_status(name, {"active": 0, "ready": 0, "terminating": 1})

    async def succeed(self, name: str, result: Object | None = None) -> None:
        """Let a Job succeed. The Job's pod has a termination message, unless `result` is None."""
        if is_remote((await self.jobs())[name]):
            await self.report(name, Progress(state="Succeeded", result=result))
            return
        if result is not None:
            await self._pod(name, 0, Message(result=result))
        await self._job_status(name, job_statuses.job_succeeded())

    async def fail(self, name: str, code: int, reason: str, message: str, **result: Any) -> None:
        await self._pod(name, code, Message(reason=reason, message=message, result=result))
        await self._job_status(name, job_statuses.job_failed(name, code))

    async def fail_job(self, name: str, reason: str, message: str) -> None:
        """Let a Job fail, with the condition that the Job controller writes when a pod fails."""
        await self._job_status(name, job_statuses.job_failing(reason, message))

    async def succeed_all(self) -> list[str]:
        """Let every unfinished Job succeed with a plausible result; returns the Jobs' names."""
        done = []
        for name, job in (await self.jobs()).items():
            if job.get("status", {}).get("conditions") or "deletionTimestamp" in job["metadata"]:
                continue
            await self.succeed(name, self.plausible_result(job))
            done.append(name)
        return done

    def plausible_result(self, job: Object) -> Object:
        meta = job["metadata"]
        candidates = job_statuses.task(job).get("candidates") or []
        return job_statuses.plausible(meta["labels"][ROLE_LABEL], meta["name"], len(candidates))

    async def warn(self, job: Object, reason: str, message: str) -> None:
        """Create a warning event about a Job, as the Job controller does."""
        meta = {"name": job["metadata"]["name"], "namespace": self.namespace}
        about = {"kind": "Job", "uid": job["metadata"]["uid"], **meta}
        event = {
            "metadata": meta,
            "involvedObject": about,
            "type": "Warning",
            "reason": reason,
            "message": message,
            "lastTimestamp": job_statuses.time(),
        }
        await self.api.request("POST", self.path("events"), event)

    async def _pod(self, name: str, code: int, message: Message) -> None:
        made = await self._create_pod(name)
        await self._write_pod_status(made, job_statuses.ended(made, code, message))

    async def pod(
        self, name: str, phase: str, state: Object | None, node: str = "", **status: str
    ) -> str:
        """Create a pod of a Job with the status that a kubelet reports; returns the pod's name.
        state: the container's state, or None if the container never started."""
        made = await self._create_pod(name, node)
        await self._write_pod_status(made, job_statuses.told(made, phase, state) | status)
        return str(made["metadata"]["name"])

    async def _create_pod(self, name: str, node: str = "") -> Object:
        pod = job_statuses.pod((await self.jobs())[name], uuid.uuid4().hex[:5])
        pod["spec"] = {**pod["spec"], "nodeName": node} if node else pod["spec"]
        return await self.api.request("POST", self.path("pods"), pod)

    async def _write_pod_status(self, pod: Object, status: Object) -> None:
        path = self.path("pods", pod["metadata"]["name"], "status")
        await self.api.request("PUT", path, {**pod, "status": status})

    async def _job_status(self, name: str, status: Object) -> None:
        job = job_statuses.with_status((await self.jobs())[name], status)
        await self.api.request("PUT", self.path("jobs", name, "status"), job)


@dataclass
class _CountingSession:
    """The operator's session: counts requests, and can let the operator die after any write."""

    harness: ControllerHarness

    async def request(self, method: str, path: str, *rest: Any, **more: Any) -> Object:
        harness = self.harness
        if (
            method != "GET"
            and harness.crash_after is not None
            and harness.writes >= harness.crash_after
        ):
            raise OperatorCrashed
        harness.attempted[f"{method} {path}"] += 1
        harness.request_hook(method, path, rest[0] if rest else None)
        answer = await harness.api.request(method, path, *rest, **more)
        harness.requests[f"{method} {path}"] += 1
        return answer


async def participant_state(harness: ControllerHarness, name: str) -> tuple[str, str]:
    """State and reason of a participant in the newest round."""
    for participant in (await harness.rounds())[-1]["status"]["participants"]:
        if participant["name"] == name:
            return participant["state"], participant.get("reason", "")
    raise AssertionError(f"{name} is not invited")


@pytest.fixture
async def harness(transport: api_session.ApiSession) -> ControllerHarness:
    """A simulated cluster in a new namespace, with an operator that has neither a queue nor a
    watch.
    """
    harness = ControllerHarness(transport)
    await harness.open()
    return harness
