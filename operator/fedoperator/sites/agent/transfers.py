"""Runs the downloads and uploads of a site's tasks, a few at a time."""

import threading
from collections.abc import Callable, Container
from concurrent.futures import Future
from typing import Any

from fedoperator.protocol.offers import InvalidOffer
from fedoperator.rounds.observed import Problem
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayError
from fedoperator.sites.agent.transport.meter import Meter, TransferStatus
from fedoperator.sites.records import nofollow

MAX_CONCURRENT_TRANSFERS = 4
"""Maximum number of models and outputs that the agent transfers at the same time; others wait."""


class Transfers:
    """The running transfer of each task, in a thread of the client."""

    def __init__(self, client: GatewayClient) -> None:
        self._client = client
        self._slots = threading.BoundedSemaphore(MAX_CONCURRENT_TRANSFERS)
        self._running: dict[str, tuple[GatewayClient, Future[Any]]] = {}

    def start[T](
        self, offer_id: str, transfer: Callable[[GatewayClient], T], *, is_upload: bool = False
    ) -> Future[T]:
        """Run a transfer with a client of its own, whose failures delay no other request."""
        client = self._client.fork(Meter(is_upload=is_upload))

        def run() -> T:
            with self._slots:
                return transfer(client)

        future = self._client.run_in_thread(run)
        self._running[offer_id] = client, future
        return future

    def cancel_upload(self, offer_id: str) -> None:
        if offer_id in self._running and (client := self._running[offer_id][0]).meter.is_upload:
            client.cancel()

    def cancel_withdrawn(self, offered: Container[str]) -> None:
        """Cancel the transfers of tasks that are no longer `offered`. Behind a proxy that blocks
        them, they would never learn that from the gateway, and keep their slots."""
        for offer_id, (client, _) in self._running.items():
            if offer_id not in offered:
                client.cancel()

    def read_status(self, offer_id: str) -> TransferStatus | None:
        """The status of the task's running transfer, if there is one that is worth mentioning."""
        self._running = {name: one for name, one in self._running.items() if not one[1].done()}
        return self._running[offer_id][0].meter.read() if offer_id in self._running else None


def classify_error(error: BaseException) -> Problem:
    """Why a transfer failed. The message is for the data owner; only the reason leaves the
    site. Raises `error` if a transfer cannot cause such an error."""
    if isinstance(error, GatewayError | InvalidOffer):
        return Problem(reason=error.reason, message=str(error))
    if isinstance(error, nofollow.NotRegular | ValueError):
        return Problem(reason="OutputInvalid", message=str(error))
    if isinstance(error, OSError):
        return Problem(reason="SiteDiskFailed", message=str(error))
    raise error
