"""The operator asks pods and the gateway for progress, and trusts nothing that they answer."""

import asyncio
import json

import pytest
from aiohttp import web

from fedoperator.controller import progress_polls
from fedoperator.protocol.offers import Progress
from fedtrain.contract import PROGRESS_ENV
from tests.support.controller.harness import a_training, with_sites

pytestmark = pytest.mark.apiserver

NORTH = "digits-train-1-north-1"


class Pod:
    """What listens at the address of every pod."""

    def __init__(self):
        self.paths, self.body, self.delay = [], "", 0.0

    async def answer(self, request):
        self.paths.append(request.path)
        await asyncio.sleep(self.delay)
        return web.Response(text=self.body)


@pytest.fixture
async def pod(harness):
    served, application = Pod(), web.Application()
    application.router.add_get("/{path:.*}", served.answer)
    runner = web.AppRunner(application, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    harness.progress_port = runner.addresses[0][1]
    began = harness.clock()
    harness.clock = lambda: began + harness.clock_offset
    harness.restart()
    yield served
    await runner.cleanup()


async def start_round(harness, training):
    """Let north run in round 1, and return a record that it may send."""
    uid = (await harness.apply(training))["metadata"]["uid"]
    await harness.settle()
    while NORTH not in await harness.jobs():
        assert await harness.succeed_all()
        await harness.settle()
    if "site" in training["spec"]["participants"][0]:
        await harness.report(NORTH, Progress(state="Ready"))
    else:
        await harness.pod(NORTH, "Running", {"running": {}}, podIP="127.0.0.1")
        await harness.mark_ready(NORTH)
    await harness.settle()
    return {"uid": uid, "task": "train/1/north/1", "stage": "Training", "step": 7, "total": 9}


async def poll_after(harness, seconds):
    """North's step in the status after a poll, and the number of writes."""
    harness.advance_time(seconds=seconds)
    before = harness.writes
    await harness.progress.poll()
    await harness.settle()
    tasks = (await harness.status())["activity"]["tasks"]
    return next(t for t in tasks if t["name"] == "north").get("step"), harness.writes - before


async def test_progress_costs_one_write_in_30_seconds_and_a_short_round_not_even_a_poll(
    harness, pod
):
    record = await start_round(harness, a_training(["north"]))
    pod.body = json.dumps(record)
    assert (await poll_after(harness, 4), pod.paths) == ((None, 0), [])
    assert (await poll_after(harness, 25), pod.paths) == ((None, 0), ["/progress"])
    assert not harness.woken
    assert await poll_after(harness, 1) == (7, 1)
    assert harness.woken == [(harness.namespace, "digits")]
    pod.body = json.dumps(record | {"step": 8})
    assert await poll_after(harness, 10) == (7, 0)
    assert await poll_after(harness, 20) == (8, 1)
    assert (await harness.status())["activity"]["summary"] == "Training 8/9"


@pytest.mark.parametrize("fault", ["long", "slow", "text", "number", "other task", "other uid"])
async def test_a_bad_answer_costs_nothing(harness, pod, monkeypatch, fault):
    record = await start_round(harness, a_training(["north"]))
    if fault == "slow":
        monkeypatch.setattr(progress_polls, "POLL_TIMEOUT", 0.05)
        pod.delay = 30
    pod.body = {
        "long": json.dumps(record) + " " * 2**20,
        "slow": json.dumps(record),
        "text": "<html>",
        "number": "7",
        "other task": json.dumps(record | {"task": "train/1/south/1"}),
        "other uid": json.dumps(record | {"uid": "another"}),
    }[fault]
    assert await poll_after(harness, 40) == (None, 0)


@pytest.mark.promise
async def test_with_a_budget_there_is_no_port_no_policy_and_no_poll(harness, pod):
    budget = {"budget": {"epsilon": 3, "delta": 1e-5}}
    training = a_training(["north"], privacy=budget)
    training["spec"]["participants"][0]["scratch"] = {"claimName": "north"}
    pod.body = json.dumps(await start_round(harness, training))
    assert (await poll_after(harness, 40), pod.paths) == ((None, 0), [])
    policies = await harness.api.request("GET", harness.path("networkpolicies"))
    assert [one["metadata"]["name"] for one in policies["items"]] == ["digits.pods"]
    assert PROGRESS_ENV not in json.dumps(await harness.jobs())
    assert b"fedtrain_training_epsilon_budget{" in harness.telemetry.render()


async def test_a_bug_in_progress_stops_neither_the_training_nor_the_polls(
    harness, pod, monkeypatch, caplog
):
    monkeypatch.setattr(progress_polls.activity, "build", lambda *_: 1 / 0)
    monkeypatch.setattr(progress_polls, "_group_by_source", lambda *_: 1 / 0)
    await start_round(harness, a_training(["north"]))
    assert await harness.progress.poll() == 0
    assert "ZeroDivisionError" in caplog.text


async def test_the_progress_of_sites_comes_from_the_gateway(harness, pod):
    record = await start_round(harness, with_sites("north"))
    pod.body = json.dumps([record])
    for name, command in (("another-product", "envoy"), ("ours", progress_polls.GATEWAY_MODULE)):
        ports = [{"name": "metrics", "containerPort": harness.progress_port}]
        container = {"name": "gateway", "image": "x", "command": [command], "ports": ports}
        metadata = {"name": name, "labels": {"app.kubernetes.io/component": "gateway"}}
        document = {"metadata": metadata, "spec": {"containers": [container]}}
        made = await harness.api.request("POST", harness.path("pods"), document)
        address = "127.0.0.1" if name == "ours" else "127.0.0.2"
        made["status"] = {"phase": "Running", "podIP": address}
        await harness.api.request("PUT", harness.path("pods", name, "status"), made)
    assert await poll_after(harness, 40) == (7, 1)
    assert pod.paths == [f"/progress/{record['uid']}"]
