"""A port that is found free stays free until a server starts, although others connect meanwhile."""

import random
import socket
from pathlib import Path

import pytest

from devcluster import ports
from fedoperator.runtime import local_commands

pytestmark = [pytest.mark.system, pytest.mark.release]


@pytest.fixture(
    params=[lambda: ports.free_ports(1)[0], local_commands.free_port], ids=["tests", "run"]
)
def free_port(request):
    return request.param


def test_the_kernel_gives_the_port_to_no_connection(free_port) -> None:
    first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    assert free_port() < first


def test_tests_with_the_same_seed_find_different_ports(free_port) -> None:
    found = set()
    for _ in range(5):
        random.seed(1)
        found.add(free_port())
    assert len(found) > 1


def test_a_port_in_use_is_skipped(free_port, monkeypatch) -> None:
    (port,) = ports.free_ports(1)
    for module in (ports, local_commands):
        monkeypatch.setattr(module, "_PORTS", range(port, port + 10))
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", port))
        assert port not in {free_port() for _ in range(50)}
