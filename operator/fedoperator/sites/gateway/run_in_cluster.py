"""Runs the gateway on a cluster, in a pod with the exchange volume behind a TLS ingress."""

import argparse
import asyncio
from collections.abc import Iterator
from datetime import timedelta

from aiohttp import web

from fedoperator.kube import api_session, probes
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.kube.informer import Informer
from fedoperator.sites.gateway import lifecycle, site_status
from fedoperator.sites.gateway.cluster_notices import ClusterNotices
from fedoperator.sites.gateway.job_store import JobTaskStore
from fedoperator.sites.gateway.metrics import GatewayMetrics
from fedoperator.sites.gateway.server import Gateway
from fedtrain.contract import PROGRESS_PATH


async def serve(options: argparse.Namespace) -> None:
    """Answer the requests of sites until SIGTERM; `__main__` describes the options."""
    namespace, host = options.namespace, options.host or None
    config = await api_session.load_config()
    session = api_session.ApiSession(config)
    store = JobTaskStore(AsyncKubeClient(session), namespace)
    gateway = Gateway(store, options.exchange, timedelta(seconds=options.silence))
    notices = ClusterNotices(AsyncKubeClient(session), namespace, gateway.notices)
    watches = list(store.watches())
    informer = Informer(config, asyncio.get_running_loop(), namespace, watches)
    metrics = GatewayMetrics(store.site_states)

    def liveness() -> Iterator[str]:
        if stale := informer.find_stale_watch():
            yield stale

    def readiness() -> Iterator[str]:
        if not store.synced.is_set():
            yield "the gateway has not listed the remote Jobs and FederatedSites yet"

    async def watch() -> None:
        # kopf discovers CRDs only at startup, so wait until a list has shown that they exist.
        await store.synced.wait()
        watches.extend(await notices.watches())
        await informer.run()

    async def send_progress(request: web.Request) -> web.Response:
        records = store.list_records(request.match_info["uid"])
        return web.json_response([record.to_document() for record in records])

    statuses = site_status.ClusterWriter(gateway, store)
    application = gateway.build_app()
    application.on_response_prepare.append(metrics.on_response)
    internal = probes.build_app(metrics.render, liveness, readiness)
    internal.router.add_get(f"{PROGRESS_PATH}/{{uid}}", send_progress)
    admin = web.AppRunner(internal, access_log=None)
    await admin.setup()
    try:
        await web.TCPSite(admin, host, options.metrics_port).start()
        await lifecycle.serve(
            gateway,
            application,
            lambda runner: web.TCPSite(runner, host, options.port, backlog=lifecycle.BACKLOG),
            *(store.run(), notices.run(), watch()),
            site_status.keep_writing(gateway, statuses.sync, site_status.CHECK_INTERVAL),
        )
        await statuses.flush()
    finally:
        await admin.cleanup()
        await session.close()
