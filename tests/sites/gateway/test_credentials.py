"""The gateway answers health checks without a key, and notices new certificates and keys."""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.harness.coordinator import Coordinator, coordinating, until
from tests.support.sites.pki import Pki

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("path", ["/", "/healthz", "/readyz"])
@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_a_health_check_needs_no_key(coordinator: Coordinator, method: str, path: str) -> None:
    assert coordinator.pool.request(method, coordinator.url + path).status == 200


def test_a_long_poll_reveals_nothing_after_its_key_is_revoked(coordinator, north):
    mark = coordinator.ask(north, "GET", "offers").json["mark"]
    with ThreadPoolExecutor() as threads:
        headers = {"Fedtrain-Agent": "polling"}
        poll = threads.submit(
            coordinator.ask, north, "GET", f"offers?after={mark}", headers=headers
        )
        until(lambda: "version polling" in (coordinator.out / "gateway.log").read_text())
        coordinator.know(forget=north)
        until(lambda: coordinator.ask(north, "GET", "offers").status == 401)
        offer = coordinator.offer(north, coordinator.model(977))
        assert poll.result(60).status == 401
    coordinator.withdraw(offer)


def test_a_renewed_certificate_is_served_once_its_key_is_there_too(tmp_path):
    pki = Pki(tmp_path)
    ca = pki.ca("ca")
    old, new = pki.server("old", ca), pki.server("new", ca)
    context = ssl.create_default_context(cafile=ca.file)

    def served(name: str = "127.0.0.1") -> str:
        with (
            socket.create_connection(coordinator.listening.getsockname(), 60) as link,
            context.wrap_socket(link, server_hostname=name) as tls,
        ):
            return tls.getpeercert()["subject"][0][0][1]

    with coordinating(tmp_path / "run", tls=(old.file, old.key_file)) as coordinator:
        assert served() == "old"
        new.file.replace(old.file)
        assert served() == served() == "old"
        assert (coordinator.out / "gateway.log").read_text().count("does not match") == 1
        old.key_file.write_bytes(new.key_file.read_bytes())
        assert served() == served("fed.test") == "new"
