"""The gateway of a cluster: a pod with the exchange's volume, behind an ingress that ends TLS."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from aiohttp import web

from fedoperator.cluster import api, health
from fedoperator.cluster.client import Kubernetes
from fedoperator.cluster.events import Events
from fedoperator.sites.gateway import presence, serving
from fedoperator.sites.gateway.jobs import JobWorks
from fedoperator.sites.gateway.metrics import GatewayMetrics
from fedoperator.sites.gateway.server import Gateway


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewaySettings:
    """The settings of a cluster's gateway.

    namespace: the namespace of the trainings and of this pod. exchange: folder at which the
    exchange, the volume with models and updates, is mounted. host: address on which the gateway
    listens, or None for all addresses. port: port for the requests of sites. metrics_port: port for
    Prometheus and the kubelet. silence: time without a request after which a site is away."""

    namespace: str
    exchange: Path
    host: str | None
    port: int
    metrics_port: int
    silence: timedelta


async def serve(settings: GatewaySettings) -> None:
    """Answer the requests of sites until SIGTERM."""
    configuration = await api.configuration()
    transport = api.Api(configuration)
    works = JobWorks(Kubernetes(transport), settings.namespace)
    gateway = Gateway(works, settings.exchange, settings.silence)
    events = Events(configuration, asyncio.get_running_loop(), settings.namespace, works.streams())
    metrics = GatewayMetrics(works.states)

    def dead() -> Iterator[str]:
        stale = events.stale()
        if stale is not None:
            yield stale

    def unready() -> Iterator[str]:
        if not works.is_known.is_set():
            yield "the gateway has not listed the remote Jobs and FederatedSites yet"

    async def watch() -> None:
        # Start kopf after the first list of all objects, because kopf looks for CRDs only at its
        # start.
        await works.is_known.wait()
        await events.run()

    application = gateway.application()
    application.on_response_prepare.append(metrics.answered)
    pages = web.AppRunner(health.application(metrics.render, dead, unready), access_log=None)
    await pages.setup()
    try:
        await web.TCPSite(pages, settings.host, settings.metrics_port).start()
        await serving.serve(
            gateway,
            application,
            lambda runner: web.TCPSite(
                runner, settings.host, settings.port, backlog=serving.BACKLOG
            ),
            *(works.follow(), watch(), gateway.watch()),
            presence.keep(works, gateway.heard, gateway.seats),
        )
    finally:
        await pages.cleanup()
        await transport.close()
