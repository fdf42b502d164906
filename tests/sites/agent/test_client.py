"""An agent sends its key to the gateway alone, and describes every failed request in a sentence."""

import contextlib
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, wait
from pathlib import Path

import pytest
import urllib3

from benchmarks.harness.certificates import CA, a_certificate
from benchmarks.harness.coordinator import Coordinator, coordinating, until
from benchmarks.harness.relay import Proxy, Tunnel
from fedoperator.common.errors import UsageError
from fedoperator.protocol import keys
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import (
    CertificateExpired,
    GatewayAway,
    GatewayError,
    GatewayRejected,
    GatewayUntrusted,
    KeyRefused,
    RequestCancelled,
)
from fedoperator.sites.agent.transport.responses import read_json
from fedoperator.sites.agent.transport.retry_pacing import Pacer
from fedoperator.sites.gateway_url import parse_address

pytestmark = pytest.mark.processes
SITE = "idle"
"""A site that is never offered work. Other modules share the gateway and leave offers behind."""

PATIENCE = 20.0
"""Seconds after which a test counts as hanging; a request for work may wait longer."""


@pytest.fixture(scope="module", autouse=True)
def _site(coordinator: Coordinator) -> None:
    """Let the gateway accept this module's site."""
    coordinator.know(SITE)


def port_of(coordinator: Coordinator) -> int:
    return int(coordinator.listening.getsockname()[1])


def a_client(
    coordinator: Coordinator, url: str | None = None, ca: Path | None = None
) -> GatewayClient:
    return GatewayClient(url or coordinator.url, SITE, coordinator.keys[SITE], ca)


def test_the_gateway_answers_with_the_work_of_the_site(coordinator: Coordinator) -> None:
    assert a_client(coordinator).request("GET", "offers")["work"] == {}


def test_a_key_that_the_gateway_does_not_know_is_refused(coordinator: Coordinator) -> None:
    client = GatewayClient(coordinator.url, SITE, keys.generate_key())
    with pytest.raises(KeyRefused, match=r"rejected the site's key: .* add it to"):
        client.request("GET", "offers")


def test_stop_ends_a_request_that_waits_for_work(coordinator: Coordinator) -> None:
    client = a_client(coordinator)
    mark = client.request("GET", "offers")["mark"]
    waiting = client.start_request("GET", "offers", query={"after": mark})
    with pytest.raises(TimeoutError):
        waiting.result(0.5)
    client.stop()
    with pytest.raises(RequestCancelled):
        waiting.result(PATIENCE)
    with pytest.raises(RequestCancelled):
        client.request("GET", "offers")


def test_nothing_more_is_sent_after_an_upload_was_given_up(coordinator: Coordinator) -> None:
    """The owner of the data may withdraw consent in the middle of an upload."""
    client = a_client(coordinator).fork()
    sent, ended = [], threading.Event()

    def body() -> Iterator[memoryview]:
        try:
            yield memoryview(b"first")
            client.cancel()
            yield memoryview(b"second")
            sent.append("second")
        finally:
            ended.set()

    path = "offers", "old", "output", "update.safetensors"
    with pytest.raises(RequestCancelled):
        client.start_request("PUT", *path, body=body(), headers={"Content-Length": "11"}).result(
            PATIENCE
        )
    assert ended.wait(PATIENCE)
    assert not sent


def test_an_absent_gateway_is_named_with_the_time_of_its_last_answer(
    coordinator: Coordinator,
) -> None:
    with Proxy(port_of(coordinator)) as proxy:
        client = a_client(coordinator, f"http://127.0.0.1:{proxy.port}")
        with pytest.raises(GatewayRejected, match="not on offer"):
            client.request("POST", "offers", "old", "output")
    with pytest.raises(GatewayAway, match=r"Connection refused; last seen on \d{4}-"):
        client.request("GET", "offers")


@pytest.mark.parametrize(
    ("answer", "error", "sentence"),
    [
        (b"HTTP/1.1 502 Bad Gateway", GatewayAway, "responded with 502 Bad Gateway"),
        (b"HTTP/1.1 499 Closed", GatewayAway, "responded with 499 Closed"),
        (b"HTTP/1.1 404 Not Found", GatewayAway, "responded with 404 Not Found"),
        (b"HTTP/1.1 200 OK", GatewayAway, "is not a fedtrain gateway"),
        (b"HTTP/1.1 302 Found\r\nLocation: /login", GatewayAway, "responded with 302 Found"),
        (
            b"HTTP/1.1 403 Forbidden",
            GatewayRejected,
            "a proxy in front of .* responded with 403 Forbidden",
        ),
        (b"\x15\x03\x01", GatewayAway, "is not responding: "),
    ],
)
def test_a_page_of_a_proxy_is_no_answer_of_the_gateway(
    coordinator: Coordinator, answer: bytes, error: type[GatewayError], sentence: str
) -> None:
    with Proxy(port_of(coordinator), answers=(answer,)) as proxy:
        client = a_client(coordinator, f"http://127.0.0.1:{proxy.port}")
        with pytest.raises(error, match=sentence):
            client.request("GET", "offers")
        assert client.request("GET", "offers")["work"] == {}


def test_one_thread_at_a_time_asks_a_gateway_that_is_away(coordinator: Coordinator) -> None:
    with Proxy(port_of(coordinator), answers=(b"HTTP/1.1 502 Bad Gateway",) * 2) as proxy:
        client = a_client(coordinator, f"http://127.0.0.1:{proxy.port}")
        with pytest.raises(GatewayAway):
            client.request("GET", "offers")
        others = [client.start_request("GET", "offers") for _ in range(20)]
        failed = wait(others, PATIENCE, return_when=FIRST_COMPLETED).done
        assert proxy.connections == 2
        assert len(failed) == 1
        # The gateway's answer to one thread ends the pause of all other threads.
        assert all(other.exception(PATIENCE) is None for other in others if other not in failed)


def test_an_agent_that_has_waited_for_long_still_asks_every_ten_seconds() -> None:
    client = GatewayClient("http://127.0.0.1:8443", SITE, keys.generate_key())  # sends nothing
    for pacer in (client.pacer, client._poll_pacer):
        for _ in range(100):
            pacer.record_failure(time.monotonic())
        assert 0 < pacer.remaining <= 10


def test_failing_transfers_retry_once_a_minute_at_most_and_at_different_times() -> None:
    def pause(failures: int) -> float:
        pace = Pacer()
        for _ in range(failures):
            pace.record_failure(time.monotonic())
        return pace.remaining

    assert 0 < pause(1) <= 2
    pauses = [pause(100) for _ in range(100)]
    assert 29 < min(pauses) < 40
    assert 50 < max(pauses) <= 60


@pytest.mark.parametrize(
    "url", ["http://fed.example.org", "http://10.0.0.1:80", "http://localhost.example.org"]
)
def test_a_key_is_sent_to_other_machines_only_with_tls(url: str) -> None:
    with pytest.raises(UsageError, match="would send the key without encryption; use https"):
        GatewayClient(url, SITE, keys.generate_key())


@pytest.mark.parametrize(
    "url", ["", "fed.example.org", "ftp://fed.example.org", "https://", "https://user:word@[::1]"]
)
def test_an_odd_address_is_refused(url: str) -> None:
    with pytest.raises(UsageError, match="use one like https://fed"):
        GatewayClient(url, SITE, keys.generate_key())


@pytest.mark.parametrize("text", [None, "no certificate"])
def test_a_ca_without_a_certificate_is_refused(tmp_path: Path, text: str | None) -> None:
    ca = tmp_path / "ca.pem"
    if text is not None:
        ca.write_text(text)
    with pytest.raises(UsageError, match=r"ca\.pem: .*; name a PEM file"):
        GatewayClient("https://127.0.0.1", SITE, keys.generate_key(), ca)


@contextlib.contextmanager
def coordinating_with_tls(home: Path, name: str) -> Iterator[tuple[Coordinator, Path]]:
    """A coordinator with a certificate for `name`, and the file of the certificate."""
    certificate, key = a_certificate(home, name)
    with coordinating(home / "run", tls=(certificate, key)) as coordinator:
        coordinator.pool = urllib3.PoolManager(
            retries=False, ca_certs=str(certificate), assert_hostname=False
        )
        coordinator.know(SITE)
        yield coordinator, certificate


def test_tls_needs_a_certificate_of_a_known_ca(tmp_path: Path) -> None:
    with coordinating_with_tls(tmp_path, "127.0.0.1") as (coordinator, certificate):
        with pytest.raises(GatewayUntrusted, match=f"issued by '{CA}', which is not trusted"):
            a_client(coordinator).request("GET", "offers")
        assert a_client(coordinator, ca=certificate).request("GET", "offers")["work"] == {}


def test_an_expired_certificate_says_since_when(tmp_path: Path) -> None:
    certificate, key = a_certificate(tmp_path, "127.0.0.1", days=-1)
    with coordinating(tmp_path / "run", tls=(certificate, key)) as coordinator:
        client = GatewayClient(coordinator.url, SITE, keys.generate_key(), certificate)
        with pytest.raises(CertificateExpired, match=r"expired on \d{4}-\d\d-\d\d at \d\d:\d\d"):
            client.request("GET", "offers")


def test_a_request_goes_through_the_proxy_of_a_company(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with coordinating_with_tls(tmp_path, "fed.test") as (coordinator, certificate):
        with Tunnel(port_of(coordinator)) as tunnel:
            proxy = f"127.0.0.1:{tunnel.port}"
            monkeypatch.setenv("https_proxy", f"anna:p%40ss@{proxy}")
            monkeypatch.setenv("no_proxy", "intern.test")
            address = parse_address("https://fed.test")
            client = a_client(coordinator, address.url, certificate)
            assert client.request("GET", "offers")["work"] == {}
            with pytest.raises(GatewayUntrusted, match=f"issued by '{CA}'"):
                a_client(coordinator, address.url).request("GET", "offers")
            with pytest.raises(GatewayUntrusted, match=r"is for fed\.test; use the address"):
                a_client(coordinator, "https://other.test", certificate).request("GET", "offers")
        assert tunnel.heads[0].startswith("CONNECT fed.test:443 HTTP/1.")
        assert "Basic YW5uYTpwQHNz" in tunnel.heads[0]  # anna:p@ss
        assert keys.authorization_header(SITE, coordinator.keys[SITE]) not in "".join(tunnel.heads)


def test_the_agents_transfers_load_neither_numpy_nor_aiohttp() -> None:
    """An agent and a script that imports numpy must fit into 120 MiB."""
    program = (
        "import sys, fedoperator.sites.agent.transport.upload\n"
        "import fedoperator.sites.agent.models.download\n"
        "print({'numpy', 'aiohttp', 'kubernetes'} & set(sys.modules))"
    )
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert loaded.stdout == "set()\n", loaded.stderr


def test_a_failing_poll_holds_up_no_other_request(coordinator: Coordinator) -> None:
    client = a_client(coordinator)
    for _ in range(10):
        client._poll_pacer.record_failure(time.monotonic())
    poll = client.start_poll("", read_json)
    for other in (client, client.fork()):
        assert other.start_request("GET", "offers").result(PATIENCE)["work"] == {}
    assert not poll.done()
    # A request that gets through again shows that an outage is over.
    client.pacer.record_failure(time.monotonic())
    client.pacer.record_response()
    assert poll.result(PATIENCE)["work"] == {}


def test_requests_that_wait_take_turns() -> None:
    pacer, order = Pacer(), []
    for _ in range(10):
        pacer.record_failure(time.monotonic())

    def ask(name: int) -> None:
        order.append((pacer.wait_for_turn(), name))

    threads = [threading.Thread(target=ask, args=(name,), daemon=True) for name in range(8)]
    for count, thread in enumerate(threads, 1):
        thread.start()
        until(lambda count=count: len(pacer._waiting) == count)
    pacer.record_response()
    until(lambda: len(order) == 8)
    assert [name for _, name in sorted(order)] == list(range(8))
