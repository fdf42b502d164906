"""Keeps a connection to the hub of each training that has one."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime

from fedoperator.api.training import Training
from fedoperator.controller.work_queue import Key
from fedoperator.hub_client import HubClient
from fedoperator.kube import errors
from fedoperator.resources.labels import ROLE_LABEL, is_resident
from fedoperator.resources.metadata import Object, get_label, is_deleting
from fedoperator.rounds.observed import HubReport
from fedoperator.rounds.plan import Plan
from fedtrain import contract
from fedtrain.contract import Role

SYNC_TIMEOUT = 5.0
"""Seconds that a hub has to send all its reports after the operator has begun to connect to it."""

PodLister = Callable[[str], Awaitable[Sequence[Object]]]
"""A function that takes the uid of a Job and returns the Job's pods."""


class HubConnections:
    """The connections, by training. `wake` is called in the event loop for each new report."""

    def __init__(self, wake: Callable[[Key], None]) -> None:
        self._wake = wake
        self._clients: dict[Key, tuple[str, HubClient]] = {}

    async def get_reports(
        self, key: Key, training: Training, jobs: Sequence[Object], pods: PodLister
    ) -> tuple[tuple[HubReport, ...], datetime | None]:
        """Return the hub's reports, and since when they have been complete.

        Raises HubUnreachable, because without reports finished participants would look late.
        """
        if not training.spec.has_hub:
            self.forget(key)  # it had a hub until a queue turned resident pods off
            return (), None
        job = _find_hub_job(jobs)
        if job is None and training.status.has_ended_rounds:
            self.forget(key)
        if job is None:
            old = self._clients.get(key)
            return (old[1].reports() if old is not None else ()), None
        uid, old = job["metadata"]["uid"], self._clients.get(key)
        if old is None or old[0] != uid:
            self._connect(key, job, _pod_addresses(await pods(uid)))
        elif old[1].is_lost():
            # If Kueue has evicted and readmitted the hub's Job, its pod has a new address.
            addresses = _pod_addresses(await pods(uid))
            if addresses and old[1].address[0] not in addresses:
                self._connect(key, job, addresses)
        client = self._clients[key][1]
        # Wait only once per connection, or many silent hubs would delay all other trainings.
        timeout = client.started_at + SYNC_TIMEOUT - time.monotonic()
        is_synced = client.wait_for_sync(0) or (
            timeout > 0 and await asyncio.to_thread(client.wait_for_sync, timeout)
        )
        if not is_synced or client.is_lost():
            # Nobody can be late in a finished training, so it needs no reports.
            if training.status.has_ended_rounds:
                return client.reports(), None
            message = client.problem or f"the hub at {client.address[0]} is not responding"
            remedy = f"allow the operator's pods to reach its port {contract.HUB_PORT}"
            other = "if its pods run another version, suspend the training and resume it"
            raise errors.HubUnreachable(f"{message}; {remedy}; {other}")
        return client.reports(), client.synced_at

    def send_tasks(self, key: Key, plan: Plan) -> None:
        if key in self._clients:
            self._clients[key][1].send_tasks(plan)

    def forget(self, key: Key) -> None:
        _, client = self._clients.pop(key, (None, None))
        if client is not None:
            client.close()

    def _connect(self, key: Key, job: Object, addresses: Sequence[str]) -> None:
        if not addresses:
            raise errors.HubUnreachable("the hub's pod has no address yet")
        self.forget(key)
        loop = asyncio.get_running_loop()

        def on_report() -> None:
            loop.call_soon_threadsafe(self._wake, key)

        client = HubClient((addresses[0], contract.HUB_PORT), _read_token(job), on_report)
        self._clients[key] = (job["metadata"]["uid"], client)


def _find_hub_job(jobs: Sequence[Object]) -> Object | None:
    """The newest Job whose running pod is the training's hub."""
    found = [job for job in jobs if _is_hub(job)]
    return max(found, key=lambda job: str(job["metadata"]["creationTimestamp"]), default=None)


def _is_hub(job: Object) -> bool:
    is_hub = is_resident(job) and get_label(job, ROLE_LABEL) == str(Role.PREPARE)
    return is_hub and not is_deleting(job) and ((job.get("status") or {}).get("ready") or 0) > 0


def _pod_addresses(pods: Sequence[Object]) -> list[str]:
    """The IP addresses of the pods that are not being deleted."""
    live = [pod for pod in pods if not is_deleting(pod)]
    return [ip for pod in live if (ip := (pod.get("status") or {}).get("podIP"))]


def _read_token(job: Object) -> str:
    """The token that the operator gave the hub in the environment of the hub's Job."""
    for container in job["spec"]["template"]["spec"]["containers"]:
        for variable in container.get("env") or []:
            if variable["name"] == contract.HUB_TOKEN_ENV:
                return str(variable.get("value") or "")
    return ""
