"""The gateway of a cluster: a pod with the exchange's volume, behind an ingress that ends TLS."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from aiohttp import web

from fedoperator.controller import health
from fedoperator.kube import api_session
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.kube.informer import Informer
from fedoperator.sites.gateway import lifecycle, site_status
from fedoperator.sites.gateway.job_store import JobTaskStore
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
    configuration = await api_session.load_config()
    session = api_session.ApiSession(configuration)
    store = JobTaskStore(AsyncKubeClient(session), settings.namespace)
    gateway = Gateway(store, settings.exchange, settings.silence)
    informer = Informer(
        configuration, asyncio.get_running_loop(), settings.namespace, store.watches()
    )
    metrics = GatewayMetrics(store.site_states)

    def dead() -> Iterator[str]:
        stale = informer.find_stale_watch()
        if stale is not None:
            yield stale

    def unready() -> Iterator[str]:
        if not store.synced.is_set():
            yield "the gateway has not listed the remote Jobs and FederatedSites yet"

    async def watch() -> None:
        # Start kopf after the first list of all objects, because kopf looks for CRDs only at its
        # start.
        await store.synced.wait()
        await informer.run()

    application = gateway.build_app()
    application.on_response_prepare.append(metrics.on_response)
    probes = web.AppRunner(health.build_app(metrics.render, dead, unready), access_log=None)
    await probes.setup()
    try:
        await web.TCPSite(probes, settings.host, settings.metrics_port).start()
        await lifecycle.serve(
            gateway,
            application,
            lambda runner: web.TCPSite(
                runner, settings.host, settings.port, backlog=lifecycle.BACKLOG
            ),
            *(store.run(), watch(), gateway.monitor_liveness()),
            site_status.sync_forever(store, gateway.liveness, gateway.slots),
        )
    finally:
        await probes.cleanup()
        await session.close()
