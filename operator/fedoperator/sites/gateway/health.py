"""Health checks on the sites' port, for load balancers that probe the port that they serve."""

from aiohttp import web

from fedoperator.sites.gateway.task_store import TaskStore

PATHS = ("/", "/healthz", "/readyz")
"""These need no key, and reveal nothing about sites or trainings."""


def add_routes(application: web.Application, store: TaskStore) -> None:
    """Answer with 200; except for /healthz, only once the gateway can serve sites."""

    async def check(request: web.Request) -> web.Response:
        if request.path != "/healthz":
            store.site_keys()  # answers with 503 while the gateway is starting
        return web.Response(text="ok\n")

    application.add_routes([web.get(path, check) for path in PATHS])
