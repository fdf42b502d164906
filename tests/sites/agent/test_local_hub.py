"""The agent's hub gives a task only to a script with its token, and counts only its report."""

import socket
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.sites.agent.runner.local_hub import Channel, LocalHub
from fedtrain.hub.client import HEARTBEAT, Authenticator, make_greeting
from fedtrain.hub.resident_client import ResidentClient
from tests.support.sites.offers import an_offer

pytestmark = pytest.mark.promise

FIRST = an_offer().task
SECOND = replace(FIRST, attempt=2)


@pytest.fixture
def hub() -> Iterator[LocalHub]:
    made = LocalHub(lambda: None)
    yield made
    made.close()


def admit(hub: LocalHub, folder: Path, *carriers: str) -> list[Channel]:
    """A channel for each carrier, with its token in a file of that name."""
    channels = {carrier: Channel() for carrier in carriers}
    for carrier, channel in channels.items():
        channel.write_token(folder, folder / carrier, 0o600)
    hub.admit(channels)
    return list(channels.values())


def connect(hub: LocalHub, folder: Path, carrier: str) -> closing[ResidentClient]:
    return closing(ResidentClient(f"127.0.0.1:{hub.address[1]}", "a", carrier, folder / carrier))


def test_a_report_on_an_earlier_task_does_not_finish_the_next(
    hub: LocalHub, tmp_path: Path
) -> None:
    (channel,) = admit(hub, tmp_path, "1")
    hub.assign(channel, SECOND)
    with connect(hub, tmp_path, "1") as script:
        assert script.next_task() == SECOND
        script.report_done(FIRST, {})
        script.report_ready(SECOND)
        until(lambda: channel.has_begun)
        assert not channel.is_done
        script.report_done(SECOND, {})
        until(lambda: channel.is_done)
        hub.close()
        assert script.next_task() is None


def test_a_script_neither_gets_nor_finishes_the_task_of_another(
    hub: LocalHub, tmp_path: Path
) -> None:
    own, other = admit(hub, tmp_path, "1", "2")
    hub.assign(other, FIRST)
    hub.assign(own, SECOND)
    with connect(hub, tmp_path, "1") as script:
        assert script.next_task() == SECOND
        script.report_done(FIRST, {})
        script.report_ready(SECOND)
        until(lambda: own.has_begun)
        assert not other.has_begun
        hub.end(own)
        assert script.next_task() is None


def test_the_token_of_another_script_gets_no_task(hub: LocalHub, tmp_path: Path) -> None:
    channel, other = admit(hub, tmp_path, "1", "2")
    hub.assign(channel, FIRST)
    hello = make_greeting(hello={"participant": FIRST.participant, "carrier": "1"})
    with (
        socket.create_connection(hub.address, timeout=20) as connection,
        connection.makefile("rb") as stream,
    ):
        connection.sendall(hello + b"\n")
        auth = Authenticator(other.token.encode(), hello, stream.readline().strip(), is_hub=False)
        assert stream.readline().strip().endswith(HEARTBEAT)
        connection.sendall(auth.sign(HEARTBEAT))
        assert stream.read() == b""


@pytest.mark.parametrize("caller", [{"carrier": "2"}, {"carrier": []}, {}, "1"])
def test_an_unknown_caller_gets_no_answer(hub: LocalHub, tmp_path: Path, caller: object) -> None:
    admit(hub, tmp_path, "1")
    with socket.create_connection(hub.address, timeout=20) as connection:
        connection.sendall(make_greeting(hello=caller) + b"\n")
        assert connection.recv(1) == b""


def test_the_token_is_not_written_through_a_link(tmp_path: Path) -> None:
    (tmp_path / "other").write_text("kept")
    (tmp_path / "token").symlink_to(tmp_path / "other")
    (channel := Channel()).write_token(tmp_path, tmp_path / "token", 0o600)
    assert (tmp_path / "other").read_text() == "kept"
    assert (tmp_path / "token").read_text() == channel.token


def test_an_offer_asks_for_a_resident_script_outside_the_signed_task() -> None:
    plain = an_offer()
    resident = replace(plain, resident=True, idle_timeout=60)
    document = resident.to_document()
    assert document == plain.to_document() | {"resident": {"idleTimeout": 60}}
    assert Offer.from_document(document) == resident
    for wrong in (True, {"idleTimeout": 0}, {"idleTimeout": "1m"}):
        with pytest.raises(InvalidOffer, match="resident"):
            Offer.from_document(document | {"resident": wrong})
