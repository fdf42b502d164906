"""The HTTP endpoints of the operator and the gateway: /metrics, /healthz and /readyz."""

from collections.abc import Awaitable, Callable, Iterator

from aiohttp import web

Check = Callable[[], Iterator[str]]
"""Yields a message for each failing health check."""


def build_app(
    scrape: Callable[[], Awaitable[bytes]], liveness: Check, readiness: Check
) -> web.Application:
    async def metrics(_: web.Request) -> web.Response:
        # aiohttp's `content_type` argument rejects media types with parameters.
        headers = {"Content-Type": "text/plain; version=0.0.4; charset=utf-8"}
        return web.Response(body=await scrape(), headers=headers)

    app = web.Application()
    app.router.add_get("/metrics", metrics)
    app.router.add_get("/healthz", _probe_handler(liveness))
    app.router.add_get("/readyz", _probe_handler(readiness))
    return app


def _probe_handler(check: Check) -> Callable[[web.Request], Awaitable[web.Response]]:
    async def handle(_: web.Request) -> web.Response:
        failures = "".join(f"{message}\n" for message in check())
        return web.Response(text=failures or "ok\n", status=503 if failures else 200)

    return handle
