"""Ranks check their GPUs when they first meet, and a failure there has the reason NCCLFailed."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from devcluster import simulated_gpu
from fedoperator.runtime.local_commands import free_port
from fedtrain.contract import BASE_ENV, DATA_ENV
from tests.support.participant.exchange import Ended, Exchange
from tests.support.recipes.sft import Site, write_script

pytestmark = [pytest.mark.gpu, pytest.mark.real_python]

LIMIT = 5
SETUP = f"""
import ctypes, os, time, torch, torch.distributed as dist
from fedtrain.participant import gpu_check
gpu_check.LIMIT_SECONDS = {LIMIT}
rank, local = int(os.environ["RANK"]), int(os.environ["LOCAL_RANK"])
reduce = dist.all_reduce

def hang(*_, **__):
    ctypes.PyDLL(None).sleep(600)  # in C, and with the GIL
"""
SCRIPT = """
from fedtrain import rounds
try:
    list(rounds(torch.nn.Linear(2, 2).to({device})))
finally:
    {after}
"""
HANG = "if rank == 1: dist.all_reduce = lambda tensor: hang(reduce(tensor))"
HANG_AT_START = "dist.distributed_c10d.ProcessGroupNCCL2.__new__ = hang"
LOSE_PEER = """
def lose(tensor):
    raise dist.DistBackendError("remote process exited or there was a network error")
dist.all_reduce = lose
"""


def a_script(setup: str, device: str = "local", *, after: str = "pass") -> str:
    return f"{SETUP}{setup}{SCRIPT.format(device=device, after=after)}"


def simulate(**options: Any) -> dict[str, str]:
    """The variables for two simulated GPUs, whatever this machine has."""
    environment = simulated_gpu.build_environment(count=2, **options)
    names = "LD_PRELOAD", "TORCH_DISABLE_NATIVE_JIT", simulated_gpu.PREFIX
    own = {name: value for name, value in environment.items() if name.startswith(names)}
    return own | {"CUDA_VISIBLE_DEVICES": "0,1", "GLOO_SOCKET_IFNAME": "lo"}


def run_on_two_nodes(exchange: Exchange, script: str, env: dict[str, str]) -> list[Ended]:
    env = env | {"PET_NNODES": "2", "PET_MASTER_ADDR": "127.0.0.1"}
    env["PET_MASTER_PORT"] = str(free_port())
    nodes = [
        exchange.start(script, exchange.init(), processes=1, env=env | {"PET_NODE_RANK": node})
        for node in "01"
    ]
    return [node.end() for node in nodes]


def assert_failed(ended: Ended, remedy: str) -> None:
    assert (ended.code, ended.message.reason) == (75, "NCCLFailed"), ended.log
    assert remedy in ended.message.message, ended.log


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


@pytest.mark.release
@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(HANG, id="hang"),
        pytest.param(HANG_AT_START, id="hang at the start", marks=pytest.mark.release),
        pytest.param("dist.all_reduce = id", id="wrong sum", marks=pytest.mark.release),
    ],
)
def test_a_broken_path_between_gpus_is_named(exchange: Exchange, fault: str) -> None:
    ended = exchange.run(a_script(fault), exchange.init(), processes=2, env=simulate())
    assert_failed(ended, "NCCL_P2P_DISABLE=1")


@pytest.mark.release
@pytest.mark.parametrize("fault", [HANG, LOSE_PEER], ids=["hang", "lost peer"])
def test_every_node_gives_that_reason(exchange: Exchange, fault: str) -> None:
    for ended in run_on_two_nodes(exchange, a_script(fault), simulate()):
        assert_failed(ended, "NCCL_IB_DISABLE=1")


@pytest.mark.release
@pytest.mark.parametrize("role", ["init", "train"])
def test_a_recipe_checks_its_gpus(site: Site, role: str) -> None:
    ended = site.exchange.run(
        write_script(site, setup=SETUP + HANG),
        site.task() if role == "train" else site.exchange.init(),
        processes=2,
        arguments=site.words,
        env=simulate() | {BASE_ENV: str(site.base), DATA_ENV: str(site.data)},
    )
    assert_failed(ended, "NCCL_P2P_DISABLE=1")


@pytest.mark.release
def test_the_limit_counts_neither_a_slow_rank_nor_what_follows(exchange: Exchange) -> None:
    after = f"time.sleep({2 * LIMIT}); print('<end>')"
    script = a_script(f"time.sleep(rank * {3 * LIMIT})", after=after)
    ended = exchange.run(script, exchange.init(), processes=2, env=simulate())
    assert (ended.code, ended.log.count("<end>")) == (0, 2), ended.log


@pytest.mark.release
def test_a_later_failure_keeps_its_own_reason(exchange: Exchange) -> None:
    script = SETUP + "gpu_check.choose_start(local)()\nraise KeyError('label')"
    ended = exchange.run(script, exchange.init(), processes=2, env=simulate())
    assert ended.message.reason == "ScriptFailed", ended.log


@pytest.mark.release
@pytest.mark.parametrize(
    ("setup", "device"),
    [
        ("", "'cpu'"),
        ("", "0"),
        ("os.environ['CUDA_VISIBLE_DEVICES'] = '0'", "0"),
        ("dist.init_process_group('gloo')", "local"),
    ],
    ids=["on the CPU", "on the first of two GPUs", "on one shared GPU", "its own group"],
)
def test_a_script_that_may_not_use_nccl_is_not_checked(
    exchange: Exchange, setup: str, device: str
) -> None:
    script = a_script(f"{setup}\ndist.all_reduce = hang", device)
    ended = exchange.run(script, exchange.init(), processes=2, env=simulate())
    assert ended.code == 0, ended.log


@pytest.mark.release
@pytest.mark.parametrize("nccl2", ["1", "0"])
def test_a_wrong_interface_gets_its_remedy_from_the_real_backends(
    exchange: Exchange, nccl2: str
) -> None:
    env = simulate(real_nccl=True) | {"TORCH_DIST_USE_NCCL2": nccl2, "NCCL_SOCKET_IFNAME": "no0"}
    ended = exchange.run(a_script(""), exchange.init(), processes=2, env=env)
    assert_failed(ended, "check NCCL_SOCKET_IFNAME in trainer.env: Bootstrap : no socket interface")


@pytest.mark.release
@pytest.mark.parametrize("nccl2", ["1", "0"])
def test_the_simulation_replaces_either_backend(exchange: Exchange, nccl2: str) -> None:
    after = "dist.all_reduce(torch.ones(1).to(local), group=dist.new_group()); "
    after += "print(f'<{rank} {dist.get_backend()} {dist.group.WORLD.bound_device_id}>')"
    script = a_script("", after=after)
    env = simulate() | {"TORCH_DIST_USE_NCCL2": nccl2}
    ended = exchange.run(script, exchange.init(), processes=2, env=env)
    assert "<1 cpu:gloo,cuda:nccl cuda:1>" in ended.log, ended.log
