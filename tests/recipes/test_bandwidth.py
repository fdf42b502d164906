"""A recipe on several nodes logs the bandwidth between them, here over Gloo."""

from pathlib import Path

import pytest
import torch

from fedoperator.runtime.local_commands import free_port
from fedtrain.contract import BASE_ENV, DATA_ENV
from fedtrain.recipes.training.bandwidth import log_bandwidth
from tests.support.recipes.sft import Site, write_script

SLOW_CLOCK = """
import types
from fedtrain.recipes.training import bandwidth
bandwidth.time = types.SimpleNamespace(perf_counter=iter([0, 900, 900, 901, 901, 905]).__next__)
"""


@pytest.mark.processes
@pytest.mark.linux
@pytest.mark.release
def test_a_slow_network_is_logged_once_and_fails_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    site = Site(tmp_path, monkeypatch)
    request.addfinalizer(site.exchange.stop)
    site.begin()
    script, task = write_script(site, setup=SLOW_CLOCK), site.task()
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "GLOO_SOCKET_IFNAME": "lo"}
    env |= {"PET_NNODES": "2", "PET_MASTER_ADDR": "127.0.0.1", "PET_MASTER_PORT": str(free_port())}
    nodes = [
        site.exchange.start(
            script, task, processes=1, arguments=site.words, env=env | {"PET_NODE_RANK": node}
        )
        for node in "01"
    ]
    first, second = (node.end() for node in nodes)
    assert (first.code, second.code) == (0, 0), first.log + second.log
    assert first.log.count("between 2 nodes is 0.13 Gbit/s") == 1, first.log  # 16 MiB in a second
    assert "Gbit/s" not in second.log


def test_the_ranks_of_one_node_measure_nothing(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("WORLD_SIZE", "4")
    monkeypatch.setenv("GROUP_WORLD_SIZE", "1")
    log_bandwidth(torch.device("cpu"))
    assert not capsys.readouterr().err
