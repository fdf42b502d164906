"""Measures the line to the gateway with filler."""

import time
from collections.abc import Callable

from fedoperator.protocol import filler
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayError
from fedoperator.sites.agent.transport.responses import Response
from fedoperator.sites.records.trial.findings import LineSpeed

_FIRST_BYTES = 32 * 1024
_SECONDS = 2.0  # for each direction


def measure_line(client: GatewayClient) -> LineSpeed:
    """Fetch and send at most `filler.MAX_TOTAL_BYTES`. Raises RequestCancelled."""

    def fetch(size: int) -> None:
        def read(response: Response) -> None:
            if response.read(size + 1) != filler.make(size):
                raise ValueError("it sent other bytes than the filler")

        client.request("GET", "filler", query={"bytes": str(size)}, read=read)

    def send(size: int) -> None:
        def read(response: Response) -> None:
            response.read(1)
            if response.status != 204:
                raise ValueError(f"it answered filler with {response.status}")

        headers = {"Content-Type": "application/octet-stream"}
        client.request("POST", "filler", headers=headers, body=filler.make(size), read=read)

    down = None
    try:
        fetch(0)  # the TLS handshake is not part of the measurement
        down = _measure(fetch)
        return LineSpeed(up=_measure(send), down=down)
    except GatewayError as error:
        return LineSpeed(down=down, error=str(error))


def _measure(transfer: Callable[[int], None]) -> float:
    total, size, started = 0, _FIRST_BYTES, time.monotonic()
    while total + size <= filler.MAX_TOTAL_BYTES and time.monotonic() - started < _SECONDS:
        transfer(size)
        total, size = total + size, min(2 * size, filler.MAX_REQUEST_BYTES)
    return total / (time.monotonic() - started)
