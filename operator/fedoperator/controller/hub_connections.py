"""Keeps a connection to each hub, the pod that sends tasks to a training's other pods if spec.pods
is Resident."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from typing import Any

from fedoperator.api.training import Training
from fedoperator.controller.work_queue import Key
from fedoperator.hub_client import HubClient
from fedoperator.kube import errors
from fedoperator.resources.labels import RESIDENT_LABEL, ROLE_LABEL
from fedoperator.rounds.observed import HubReport
from fedoperator.rounds.plan import Plan
from fedtrain import contract
from fedtrain.contract import Role

SYNC_TIMEOUT = 5.0
"""Seconds that a hub has to send all its reports after the operator has begun to connect to it."""

Object = dict[str, Any]
PodLister = Callable[[str], Awaitable[Sequence[Object]]]
"""A function that takes the uid of a Job and returns the Job's pods."""


class HubConnections:
    """Keeps the operator's connection to each hub. wake: called in the event loop when a hub has
    sent a report."""

    def __init__(self, wake: Callable[[Key], None]) -> None:
        self._wake = wake
        self._clients: dict[Key, tuple[str, HubClient]] = {}

    async def get_reports(
        self, key: Key, training: Training, jobs: Sequence[Object], pods: PodLister
    ) -> tuple[tuple[HubReport, ...], datetime | None]:
        """The hub's reports on the training's tasks, and the time since which the operator has had
        all of them.

        Raises HubUnreachable, because without reports the operator would take finished participants
        for late.
        """
        if training.spec.pods != "Resident":
            return (), None
        job = _find_hub_job(jobs)
        if job is None and training.status.terminal:
            self.forget(key)
        if job is None:
            old = self._clients.get(key)
            return (old[1].reports() if old is not None else ()), None
        uid, old = job["metadata"]["uid"], self._clients.get(key)
        if old is None or old[0] != uid:
            self._connect(key, job, _pod_addresses(await pods(uid)))
        elif old[1].is_lost():
            # Kueue may have evicted the hub's Job and admitted it again; then the hub's pod has
            # another address.
            addresses = _pod_addresses(await pods(uid))
            if addresses and old[1].address[0] not in addresses:
                self._connect(key, job, addresses)
        client = self._clients[key][1]
        # Wait for a hub's reports only once per connection, or many silent hubs would delay the
        # reconciliation of all other trainings.
        timeout = client.started_at + SYNC_TIMEOUT - time.monotonic()
        is_synced = client.wait_for_sync(0) or (
            timeout > 0 and await asyncio.to_thread(client.wait_for_sync, timeout)
        )
        if not is_synced or client.is_lost():
            # Go on without the hub's reports: no participant of a finished or suspended training
            # can be late.
            if training.status.terminal or training.spec.suspend:
                return client.reports(), None
            message = client.problem or f"the hub at {client.address[0]} does not answer"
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

        def news() -> None:
            loop.call_soon_threadsafe(self._wake, key)

        client = HubClient((addresses[0], contract.HUB_PORT), _read_token(job), news)
        self._clients[key] = (job["metadata"]["uid"], client)


def _find_hub_job(jobs: Sequence[Object]) -> Object | None:
    """The Job whose running pod is the training's hub; if there are several such Jobs, the
    newest."""
    found = [job for job in jobs if _is_hub(job)]
    return max(found, key=lambda job: str(job["metadata"]["creationTimestamp"]), default=None)


def _is_hub(job: Mapping[str, Any]) -> bool:
    meta, status = job["metadata"], job.get("status") or {}
    labels = meta.get("labels") or {}
    return (
        labels.get(RESIDENT_LABEL) == "true"
        and labels.get(ROLE_LABEL) == str(Role.PREPARE)
        and "deletionTimestamp" not in meta
        and (status.get("ready") or 0) > 0
    )


def _pod_addresses(pods: Sequence[Object]) -> list[str]:
    """The IP addresses of the pods that are not being deleted."""
    live = [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]
    return [ip for pod in live if (ip := (pod.get("status") or {}).get("podIP"))]


def _read_token(job: Mapping[str, Any]) -> str:
    """The token that the operator gave the hub in the environment of the hub's Job."""
    for container in job["spec"]["template"]["spec"]["containers"]:
        for variable in container.get("env") or []:
            if variable["name"] == contract.HUB_TOKEN_ENV:
                return str(variable.get("value") or "")
    return ""
