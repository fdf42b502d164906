"""Tests how the proxy treats the requests of an operator that is gone."""

import asyncio
import contextlib

import aiohttp
import pytest
from aiohttp import web

from benchmarks.harness.gateway_process import until
from tests.faults.faults import Fault
from tests.faults.proxy import Proxy, Upstream


@contextlib.asynccontextmanager
async def proxied(handler, faults, kill=lambda stranger: None):
    """Start a proxy before a server with the `handler`; yield the proxy and its URL of Jobs."""
    server = web.ServerRunner(web.Server(handler))
    await server.setup()
    await web.TCPSite(server, "127.0.0.1", 0).start()
    host, port = server.addresses[0][:2]
    proxy = Proxy(Upstream(f"http://{host}:{port}", True), kill, faults)
    jobs = f"{await proxy.open()}/apis/batch/v1/namespaces/n/jobs"
    try:
        yield proxy, jobs
    finally:
        await proxy.close()
        await proxy.upstream.session.close()
        await server.cleanup()


async def test_a_write_of_an_operator_that_is_gone_harms_none_that_comes_after_it():
    asked, answers, killed = asyncio.Event(), asyncio.Event(), []

    async def slow(request: web.BaseRequest) -> web.Response:
        asked.set()
        await answers.wait()
        return web.json_response({})

    fault = Fault(kind="kill", at=1, position="unanswered")
    async with (
        proxied(slow, [fault], killed.append) as (proxy, jobs),
        aiohttp.ClientSession() as operator,
    ):
        write = asyncio.create_task(operator.post(jobs, json={"metadata": {"name": "one"}}))
        await asked.wait()
        proxy.restarted()
        answers.set()
        with pytest.raises(aiohttp.ServerDisconnectedError):
            await write
        assert killed == []
        async with operator.get(jobs) as answer:
            assert answer.status == 200


@pytest.mark.thorough
async def test_a_delayed_request_is_abandoned_only_if_the_operator_has_given_up():
    async def create(request: web.BaseRequest) -> web.Response:
        name = (await request.json())["metadata"]["name"]
        return web.json_response({"metadata": {"uid": name}}, status=201)

    delays = [Fault(kind="delay", at=1, seconds=0.01), Fault(kind="delay", at=2, seconds=2)]
    async with proxied(create, delays) as (proxy, jobs), aiohttp.ClientSession() as operator:
        async with operator.post(jobs, json={"metadata": {"name": "awaited"}}) as answer:
            assert answer.status == 201
        write = asyncio.create_task(operator.post(jobs, json={"metadata": {"name": "late"}}))
        await asyncio.to_thread(until, lambda: len(proxy.written) == 2)
        write.cancel()
        await asyncio.to_thread(until, lambda: proxy.abandoned)
        assert proxy.abandoned == {"late"}
