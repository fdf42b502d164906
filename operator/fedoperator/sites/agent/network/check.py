"""Runs the probe as a Job, answers its connections, and keeps the latest verdict.

The check runs in the event loop of the `NamespaceCache`, so it never holds up a task.
"""

import asyncio
import contextlib
import logging
from concurrent.futures import Future
from datetime import UTC, datetime, timedelta

from fedoperator.api.consent_status import NetworkReport
from fedoperator.common.formatting import format_duration, truncate
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources import pod_status
from fedoperator.resources.labels import JOB_UID_LABEL
from fedoperator.resources.metadata import Object
from fedoperator.sites.agent.namespace_cache import NamespaceCache
from fedoperator.sites.agent.network import probe, probe_job
from fedoperator.sites.records.consent import network_text

_MAX_AGE = timedelta(days=1)
_RETRY_AFTER = timedelta(hours=1)  # each check may make an autoscaler add a node
_ADMISSION_TRIES = 10  # Helm may start the agent before it updates the admission policy
_PAUSE = 2.0

_log = logging.getLogger(__name__)


class NetworkCheck:
    """Checks a site's network with the probe's `job`, which is None under an older chart."""

    def __init__(self, namespace: NamespaceCache, job: Object | None) -> None:
        self._namespace = namespace
        self._job = job
        self._running: Future[NetworkReport] | None = None
        self._was_open_at_start = False
        why = "the check is still running" if job else "the site's chart is too old; upgrade it"
        self._report = NetworkReport(message=why)

    @property
    def is_running(self) -> bool:
        return self._running is not None and not self._running.done()

    def read(self) -> NetworkReport:
        """The outcome of the last check that has ended."""
        if self._running is not None and self._running.done():
            self._report, self._running = self._running.result(), None
        return self._report

    def start(self) -> None:
        """Begin a check, unless one is running."""
        self.read()
        if self._job is not None and self._running is None:
            self._running = self._namespace.submit(self._run(self._job))

    def refresh(self, now: datetime) -> None:
        """Begin a check if the last one is too old for the owner to decide by."""
        last = self.read()
        limit = _RETRY_AFTER if last.verdict == "NotChecked" else _MAX_AGE
        if last.time is None or now - last.time > limit:
            self.start()

    async def _run(self, job: Object) -> NetworkReport:
        try:
            report = await _run_probe(self._namespace.cluster, job)
        except (errors.ClusterError, OSError) as error:
            report = _explain(f"the probe cannot run: {error}")
        # The probe races the network plugin, so losing once does not show that the gap is gone.
        self._was_open_at_start |= report.verdict == "OpenAtStart"
        if self._was_open_at_start and report.verdict == "Enforced":
            report = NetworkReport(verdict="OpenAtStart")
        report = report.replace(time=datetime.now(UTC).replace(microsecond=0))
        _log.info(network_text.describe(report))
        return report


async def _run_probe(cluster: AsyncKubeClient, job: Object) -> NetworkReport:
    async with contextlib.AsyncExitStack() as stack:
        for port in (probe.FORBIDDEN_PORT, probe.CONTROL_PORT):
            server = await asyncio.start_server(_greet, probe_job.read_address(job), port)
            stack.callback(server.close)
        stack.push_async_callback(_delete, cluster, job)
        await _create(cluster, job)
        return await _wait_for_verdict(cluster, job)


def _greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer without reading, so that nothing can be sent to the agent this way."""
    writer.write(probe.GREETING)
    writer.close()


async def _find(cluster: AsyncKubeClient, job: Object) -> Object | None:
    return await cluster.get_object("Job", job["metadata"]["namespace"], probe_job.NAME)


async def _delete(cluster: AsyncKubeClient, job: Object) -> None:
    if (found := await _find(cluster, job)) is not None:
        meta = found["metadata"]
        await cluster.delete("Job", meta["namespace"], meta["name"], meta["uid"])


async def _create(cluster: AsyncKubeClient, job: Object) -> None:
    """Create the Job, in place of any that an earlier agent has left."""
    for attempt in range(1, _ADMISSION_TRIES + 1):
        try:
            await _delete(cluster, job)
            if await cluster.create(job, ""):
                return
            raise errors.NameTaken(f"another agent has created the Job {probe_job.NAME}")
        except errors.ClusterError:
            if attempt == _ADMISSION_TRIES:
                raise
        await asyncio.sleep(_PAUSE)


async def _wait_for_verdict(cluster: AsyncKubeClient, job: Object) -> NetworkReport:
    pods: list[Object] = []
    if (stored := await _find(cluster, job)) is None:
        return _explain("the probe's Job was deleted")
    selector = f"{JOB_UID_LABEL}={stored['metadata']['uid']}"
    for _ in range(int(probe_job.TIME_LIMIT / _PAUSE)):
        await asyncio.sleep(_PAUSE)
        pods = await cluster.list_objects("Pod", job["metadata"]["namespace"], selector)
        if (code := probe_job.read_exit_code(pods)) is not None:
            return _read_verdict(code)
    problem = pod_status.explain_pending(pods, await cluster.list_job_events(stored, pods))
    late = f"the probe has not finished within {format_duration(probe_job.TIME_LIMIT)}"
    return _explain(late if problem is None else f"{late}: {problem.message}")


def _read_verdict(code: int) -> NetworkReport:
    verdict = next((name for name, known in probe.EXIT_CODES.items() if known == code), None)
    if verdict is None:
        return _explain(f"the probe ended with exit code {code}")
    if verdict == "NotChecked":
        ports = f"ports {probe.CONTROL_PORT} and {probe.FORBIDDEN_PORT}"
        return _explain(f"a firewall, a mesh or a fault keeps the probe from the agent's {ports}")
    return NetworkReport.model_validate({"verdict": verdict})


def _explain(why: str) -> NetworkReport:
    return NetworkReport(verdict="NotChecked", message=truncate(why, 1000))
