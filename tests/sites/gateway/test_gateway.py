"""The gateway offers each site its own work, and passes the site's reports on."""

import asyncio
import contextlib
import json
import os
import select
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import aiohttp
import pytest
from aiohttp import web

from benchmarks.harness.coordinator import PATHS, Coordinator, until
from fedoperator.protocol import keys
from fedoperator.protocol.offers import Offer, Progress
from fedoperator.runtime.signals import Signals
from fedoperator.sites.gateway import liveness
from fedoperator.sites.gateway.file_store import FileTaskStore
from fedoperator.sites.gateway.server import Gateway
from fedtrain.common.atomic import replace_file

pytestmark = pytest.mark.processes


def work_of(coordinator: Coordinator, site: str, after: str = "") -> Any:
    answer = coordinator.ask(site, "GET", f"offers?after={after}")
    assert answer.status == 200
    return answer.json


def offered(coordinator: Coordinator, site: str, **task: Any) -> Offer:
    """Offer a task to a site, and wait until the gateway shows the offer to the site."""
    offer = coordinator.offer(site, coordinator.model(), **task)
    until(lambda: offer.id in work_of(coordinator, site)["work"])
    return offer


def test_two_sites_do_not_see_each_others_work(
    coordinator: Coordinator, north: str, south: str
) -> None:
    own, other = offered(coordinator, north), offered(coordinator, south)
    work = work_of(coordinator, north)["work"]
    assert list(work) == [own.id]
    assert Offer.from_document(work[own.id]["offer"]) == own
    assert work[own.id]["state"] == "Pending"
    ready = json.dumps({"state": "Ready"})
    for method, path, body in (
        ("PUT", "", ready),
        ("GET", "/model/model.safetensors", None),
        ("POST", "/output", None),
        ("PUT", "/output/receipt.json?folder=0", "{}"),
    ):
        answer = coordinator.ask(north, method, f"offers/{other.id}{path}", body=body)
        assert (answer.status, answer.json["reason"]) == (410, "WorkNotWanted"), path
    assert coordinator.progress(other) is None


def test_a_request_for_known_work_waits_for_a_change(coordinator: Coordinator, north: str) -> None:
    mark = work_of(coordinator, north)["mark"]
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(work_of, coordinator, north, mark)
        time.sleep(1)
        assert not waiting.done()
        offer = coordinator.offer(north, coordinator.model())
        assert list(waiting.result(timeout=20)["work"]) == [offer.id]


def test_a_key_is_refused_after_its_removal(coordinator: Coordinator, north: str) -> None:
    assert coordinator.ask(north, "GET", "offers").status == 200
    coordinator.know(forget=north)
    until(lambda: coordinator.ask(north, "GET", "offers").status == 401)
    assert coordinator.ask(north, "GET", "offers").json["reason"] == "KeyUnknown"


def test_a_report_wakes_the_run(coordinator: Coordinator, north: str) -> None:
    offer = offered(coordinator, north)
    with Signals() as signals:
        report = {"state": "Pending", "reason": "ConsentMissing", "message": "no \ud800 answer"}
        answer = coordinator.ask(north, "PUT", f"offers/{offer.id}", body=json.dumps(report))
        assert answer.status == 204
        assert select.select([signals._pipe[0]], [], [], 60)[0], "no signal has arrived"
    wanted = Progress(reason="ConsentMissing", message="no ? answer")
    assert coordinator.progress(offer) == wanted


def test_work_that_has_failed_stays_failed(coordinator: Coordinator, north: str) -> None:
    offer = offered(coordinator, north)
    failed = {"state": "Failed", "reason": "BadData", "message": "no labels", "exit": 65}
    for report in (failed, {"state": "Ready"}):
        answer = coordinator.ask(north, "PUT", f"offers/{offer.id}", body=json.dumps(report))
        assert answer.status == 204
    assert coordinator.progress(offer) == Progress(**failed)
    assert coordinator.ask(north, "POST", f"offers/{offer.id}/output").status == 410


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ('{"state": "Succeeded"}', 400),
        ("", 400),
        ("[" * 100_000, 400),
        (b"\xff", 400),
        (" " * 300_000, 413),
    ],
)
def test_an_invalid_report_is_refused(
    coordinator: Coordinator, north: str, body: str | bytes, status: int
) -> None:
    offer = offered(coordinator, north)
    answer = coordinator.ask(north, "PUT", f"offers/{offer.id}", body=body)
    assert answer.status == status
    assert set(answer.json) == {"reason", "message"}
    assert coordinator.progress(offer) is None


def test_withdrawn_work_is_not_wanted(coordinator: Coordinator, north: str) -> None:
    offer = offered(coordinator, north)
    coordinator.withdraw(offer)
    answer = coordinator.ask(north, "PUT", f"offers/{offer.id}", body='{"state": "Ready"}')
    assert answer.status == 410
    assert not coordinator.home(offer).exists()
    until(lambda: not work_of(coordinator, north)["work"])


def test_callers_wait_for_the_next_gateway(coordinator: Coordinator, north: str) -> None:
    offer = offered(coordinator, north)
    coordinator.kill()
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(work_of, coordinator, north)
        time.sleep(0.5)
        coordinator.start()
        assert list(waiting.result(timeout=30)["work"]) == [offer.id]


def test_a_gateway_that_ends_answers_all_waiting_sites(
    coordinator: Coordinator, north: str
) -> None:
    mark = work_of(coordinator, north)["mark"]
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(work_of, coordinator, north, mark)
        time.sleep(1)
        assert coordinator.stop() == os.EX_OK
        assert waiting.result(timeout=5)["mark"] == mark
    coordinator.start()


@pytest.mark.release
@pytest.mark.linux
def test_a_gateway_ends_with_its_run(tmp_path: Path) -> None:
    run = Coordinator(tmp_path / "run")  # the test starts the run's gateway itself
    run.know("north")
    fd = run.listening.fileno()
    gateway = f"{sys.executable} -P -m fedoperator.sites.gateway {run.out} --fd {fd}"
    parent = subprocess.Popen(
        ["sh", "-c", f"{gateway} & echo $!; read end"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        pass_fds=[fd],
        env={**os.environ, "PYTHONPATH": PATHS},
    )
    assert parent.stdout is not None
    command = Path(f"/proc/{int(parent.stdout.readline())}/cmdline")
    assert run.ask("north", "GET", "offers").status == 200
    parent.communicate()
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has been reaped
        until(lambda: not command.read_text())  # a zombie has no command line
    run.listening.close()


def test_an_offer_of_another_version_fails(coordinator: Coordinator, north: str) -> None:
    offer = offered(coordinator, north)
    path = coordinator.home(offer) / "offer.json"
    document = json.loads(path.read_text())
    document["offer"]["version"] = 99
    replace_file(path, json.dumps(document))
    until(lambda: coordinator.progress(offer) is not None)
    progress = coordinator.progress(offer)
    assert progress is not None
    assert (progress.state, progress.reason) == ("Failed", "AgentTooOld")


def test_an_unknown_path_is_refused_with_a_reason(coordinator: Coordinator, north: str) -> None:
    answer = coordinator.ask(north, "GET", "nothing")
    assert (answer.status, answer.json["reason"]) == (404, "NotFound")
    answer = coordinator.ask(north, "DELETE", "offers")
    assert (answer.status, answer.json["reason"]) == (405, "MethodNotAllowed")


@pytest.mark.release
@pytest.mark.linux
async def test_500_sites_wait_at_once(coordinator: Coordinator) -> None:
    sites = [f"site-{number}" for number in range(500)]
    coordinator.know(*sites)
    model = coordinator.model()
    timeout = aiohttp.ClientTimeout(total=60)
    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector) as session:

        async def ask(site: str, mark: str = "") -> Any:
            headers = {"Authorization": keys.authorization_header(site, coordinator.keys[site])}
            url = f"{coordinator.url}/v1/offers?after={mark}"
            async with session.get(url, headers=headers) as answer:
                assert answer.status == 200
                return await answer.json()

        marks = [answer["mark"] for answer in await asyncio.gather(*map(ask, sites))]
        waiting = asyncio.gather(*map(ask, sites, marks, strict=True))
        await asyncio.sleep(2)
        offers = [coordinator.offer(site, model) for site in sites]
        answers = await waiting
    assert [list(answer["work"]) for answer in answers] == [[offer.id] for offer in offers]
    assert coordinator.peak < 150 * 2**20


async def test_a_silent_site_is_away_until_it_asks_again(tmp_path: Path, monkeypatch) -> None:
    now = datetime.now(UTC)
    monkeypatch.setattr(liveness, "datetime", mock.Mock(now=lambda _: now))
    coordinator = Coordinator(tmp_path / "run")
    coordinator.know("north")
    offer = coordinator.offer("north", coordinator.model())
    works = FileTaskStore(coordinator.out, lambda: None)
    await works.refresh()
    gateway = Gateway(works, coordinator.out / "exchange", timedelta(seconds=0.5))
    runner = web.AppRunner(gateway.build_app())
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    watching = asyncio.create_task(gateway.monitor_liveness())
    headers = {"Authorization": keys.authorization_header("north", coordinator.keys["north"])}
    url = f"http://127.0.0.1:{runner.addresses[0][1]}/v1/offers"

    async def seen(reason: str, state: str) -> str:
        """Wait until the work's progress has the given reason and state; return the message."""

        def is_there() -> bool:
            progress = coordinator.progress(offer)
            return progress is not None and (progress.reason, progress.state) == (reason, state)

        await asyncio.to_thread(until, is_there)
        return getattr(coordinator.progress(offer), "message", "")

    async with aiohttp.ClientSession(headers=headers) as session:
        now += timedelta(seconds=1)
        assert "has not connected since" in await seen("SiteAway", "Pending")
        async with session.put(f"{url}/{offer.id}", json={"state": "Ready"}) as answer:
            assert answer.status == 204
        await seen("", "Ready")
        now += timedelta(seconds=1)
        assert "north was last seen at" in await seen("SiteAway", "Pending")
        async with session.get(url) as answer:
            assert answer.status == 200
        await seen("", "Ready")
        async with asyncio.timeout(30):
            while not (await seen("", "Ready")).startswith("still running at"):
                now += timedelta(seconds=0.2)
                (await session.get(url)).release()
    watching.cancel()
    await runner.cleanup()
    coordinator.listening.close()


async def test_a_task_is_on_hold_while_its_global_model_is_gone(tmp_path: Path) -> None:
    coordinator = Coordinator(tmp_path / "run")
    coordinator.know("north")
    offer = coordinator.offer("north", coordinator.model())
    store, exchange = FileTaskStore(coordinator.out, lambda: None), coordinator.out / "exchange"
    await store.refresh()
    exchange.rename(tmp_path / "snapshot")
    watching = asyncio.create_task(
        Gateway(store, exchange, timedelta(seconds=0.2)).monitor_liveness()
    )

    def is_held() -> bool:
        return getattr(coordinator.progress(offer), "reason", "") == "GlobalModelLost"

    await asyncio.to_thread(until, is_held)
    (tmp_path / "snapshot").rename(exchange)
    await asyncio.to_thread(until, lambda: not is_held())
    watching.cancel()
    coordinator.listening.close()
