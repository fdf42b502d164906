"""The metrics that Prometheus reads of a gateway on a cluster."""

import functools
from collections.abc import Callable, Iterable
from typing import get_args

import prometheus_client
from aiohttp import web
from prometheus_client.registry import CollectorRegistry

from fedoperator.api.site import SiteStatus
from fedoperator.sites.gateway import health

STATES: tuple[str, ...] = get_args(SiteStatus.model_fields["state"].annotation)


class GatewayMetrics:
    """Counts requests and bytes; `states` yields the state of each FederatedSite."""

    def __init__(self, states: Callable[[], Iterable[str]]) -> None:
        prometheus_client.disable_created_metrics()  # type: ignore[no-untyped-call]
        self.registry = registry = CollectorRegistry(auto_describe=False)
        prometheus_client.ProcessCollector(registry=registry)
        sites = prometheus_client.Gauge(
            "fedtrain_gateway_sites",
            "FederatedSites by state: Connected, Away, or Unknown if never connected.",
            ["state"],
            registry=registry,
        )
        for state in STATES:
            sites.labels(state).set_function(functools.partial(_count, states, state))
        self._requests = prometheus_client.Counter(
            "fedtrain_gateway_requests_total",
            "Answered requests of sites, by status code.",
            ["code"],
            registry=registry,
        )
        self._received = prometheus_client.Counter(
            "fedtrain_gateway_received_bytes_total",
            "Bytes in the requests of sites: mostly updates.",
            registry=registry,
        )
        self._sent = prometheus_client.Counter(
            "fedtrain_gateway_sent_bytes_total",
            "Bytes in the answers to sites, also in answers that were cut off: mostly models.",
            registry=registry,
        )

    async def on_response(self, request: web.BaseRequest, response: web.StreamResponse) -> None:
        """Count a request; aiohttp calls `on_response` before it sends the body of the response."""
        if request.path in health.PATHS:
            return
        self.count(response.status, request.content.total_bytes, response.content_length or 0)

    def count(self, code: int, received: int, sent: int) -> None:
        """Count a request of `received` bytes and its response of `sent` bytes."""
        self._requests.labels(str(code)).inc()
        self._received.inc(received)
        self._sent.inc(sent)

    async def render(self) -> bytes:
        """All metrics in the text format of Prometheus."""
        return prometheus_client.generate_latest(self.registry)


def _count(states: Callable[[], Iterable[str]], wanted: str) -> float:
    return sum(state == wanted for state in states())
