"""Tests how the proxy treats the requests of an operator that is gone."""

import asyncio

import aiohttp
import pytest
from aiohttp import web

from tests.faults.faults import Fault
from tests.faults.proxy import Proxy, Upstream


async def test_a_write_of_an_operator_that_is_gone_harms_none_that_comes_after_it():
    asked, answers, killed = asyncio.Event(), asyncio.Event(), []

    async def slow(request: web.BaseRequest) -> web.Response:
        asked.set()
        await answers.wait()
        return web.json_response({})

    server = web.ServerRunner(web.Server(slow))
    await server.setup()
    await web.TCPSite(server, "127.0.0.1", 0).start()
    host, port = server.addresses[0][:2]
    fault = Fault(kind="kill", at=1, position="unanswered")
    proxy = Proxy(Upstream(f"http://{host}:{port}", True), killed.append, [fault])
    jobs = f"{await proxy.open()}/apis/batch/v1/namespaces/n/jobs"
    try:
        async with aiohttp.ClientSession() as operator:
            write = asyncio.create_task(operator.post(jobs, json={"metadata": {"name": "one"}}))
            await asked.wait()
            proxy.restarted()
            answers.set()
            with pytest.raises(aiohttp.ServerDisconnectedError):
                await write
            assert killed == []
            async with operator.get(jobs) as answer:
                assert answer.status == 200
    finally:
        await proxy.close()
        await proxy.upstream.session.close()
        await server.cleanup()


@pytest.mark.thorough
async def test_a_delayed_request_is_abandoned_only_if_the_operator_has_given_up():
    async def create(request: web.BaseRequest) -> web.Response:
        name = (await request.json())["metadata"]["name"]
        return web.json_response({"metadata": {"uid": name}}, status=201)

    server = web.ServerRunner(web.Server(create))
    await server.setup()
    await web.TCPSite(server, "127.0.0.1", 0).start()
    host, port = server.addresses[0][:2]
    delays = [Fault(kind="delay", at=1, seconds=0.01), Fault(kind="delay", at=2, seconds=2)]
    proxy = Proxy(Upstream(f"http://{host}:{port}", True), lambda stranger: None, delays)
    jobs = f"{await proxy.open()}/apis/batch/v1/namespaces/n/jobs"
    try:
        async with aiohttp.ClientSession() as operator, asyncio.timeout(30):
            async with operator.post(jobs, json={"metadata": {"name": "awaited"}}) as answer:
                assert answer.status == 201
            write = asyncio.create_task(operator.post(jobs, json={"metadata": {"name": "late"}}))
            while len(proxy.written) < 2:  # noqa: ASYNC110 (the proxy has no events)
                await asyncio.sleep(0)
            write.cancel()
            while not proxy.abandoned:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert proxy.abandoned == {"late"}
    finally:
        await proxy.close()
        await proxy.upstream.session.close()
        await server.cleanup()
