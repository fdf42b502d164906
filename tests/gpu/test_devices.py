"""A participant computes on the GPUs that it was given, or fails early and says what to change."""

from typing import Any

import pytest
import torch
from torch import nn

from devcluster import simulated_gpu
from fedtrain import rounds
from fedtrain.contract import GPUS_ENV
from fedtrain.errors import TryAgain
from fedtrain.participant import devices
from tests.support.participant.exchange import Ended, Exchange, Federation

pytestmark = [pytest.mark.gpu, pytest.mark.release]

SCRIPT = """\
import torch, fedtrain
device = "cuda" if torch.cuda.is_available() else "cpu"
for rnd in fedtrain.rounds(torch.nn.Linear(2, 2).to(device)):
    pass
"""


def run_on(exchange: Exchange, script: str, **card: Any) -> Ended:
    environment = simulated_gpu.build_environment(**card) | {GPUS_ENV: "1"}
    return exchange.run(script, exchange.init(), env=environment)


def log_round(federation: Federation, model: nn.Module, capsys: Any) -> str:
    federation.begin(model)
    assert "warning" not in capsys.readouterr().err, "the initial model needs no GPU"
    federation.perform(federation.exchange.train())
    for rnd in rounds(model):
        rnd.submit(samples=1)
    return capsys.readouterr().err


@pytest.mark.parametrize(
    ("card", "remedy"), [({"driver": 12080}, "580 or later"), ({"capability": 70}, "7.0")], ids=str
)
def test_an_old_driver_or_card_fails_instead_of_using_the_cpu(
    exchange: Exchange, card: dict[str, int], remedy: str
) -> None:
    ended = run_on(exchange, SCRIPT, **card)
    assert (ended.code, ended.message.reason) == (75, "GPUsMissing"), ended.log
    assert remedy in ended.message.message


def test_the_check_creates_no_context_on_any_gpu(exchange: Exchange) -> None:
    script = """\
import torch
from fedtrain.participant import devices
devices.check_gpus(one_per_rank=True)
devices.log_devices("float32")
torch.ones(1, device="cuda:1")
print("contexts:", [torch._C._cuda_hasPrimaryContext(n) for n in range(2)])
"""
    assert "contexts: [False, True]" in run_on(exchange, script, count=2).log


def test_too_few_gpus_are_refused(federation: Federation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(GPUS_ENV, str(torch.cuda.device_count() + 1))
    with pytest.raises(TryAgain, match=f"torch sees {torch.cuda.device_count()} of"):
        federation.begin(nn.Linear(2, 2))


def test_a_script_s_ranks_may_share_gpus_but_not_a_recipe_s(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(GPUS_ENV, "1")
    monkeypatch.setenv("LOCAL_WORLD_SIZE", str(torch.cuda.device_count() + 1))
    devices.check_gpus()
    with pytest.raises(TryAgain, match="processesPerNode"):
        devices.check_gpus(one_per_rank=True)


def test_a_script_may_show_each_rank_only_its_own_gpu(monkeypatch: pytest.MonkeyPatch) -> None:
    torch.cuda.init()  # CUDA ignores later changes of its variable
    monkeypatch.setenv(GPUS_ENV, "64")
    monkeypatch.setenv("LOCAL_WORLD_SIZE", "64")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "5")
    devices.check_gpus()
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,5")
    with pytest.raises(TryAgain):
        devices.check_gpus()


@pytest.mark.parametrize("device", ["cuda", "cpu"])
def test_the_log_names_the_device_and_warns_of_idle_gpus(
    federation: Federation, monkeypatch: pytest.MonkeyPatch, capsys: Any, device: str
) -> None:
    monkeypatch.setenv(GPUS_ENV, "1")
    log = log_round(federation, nn.Linear(2, 2).to(device, torch.bfloat16), capsys)
    assert "bfloat16 weights" in log.splitlines()[0]
    assert (torch.cuda.get_device_name(0) in log) == (device == "cuda")
    assert ("but the model is on the CPU" in log) == (device == "cpu")


@pytest.mark.parametrize(
    ("budget", "reason"),
    [(None, "OutOfGpuMemory"), ({"epsilon": 8.0, "delta": 1e-5, "rounds": 3}, "ScriptFailed")],
    ids=["plain", "private"],
)
def test_a_full_gpu_is_reported_without_the_size_of_the_allocation(
    forked: Exchange, budget: Any, reason: str
) -> None:
    script = "import torch\ntorch.empty(777 << 30, dtype=torch.uint8, device='cuda')"
    ended = forked.run(script, forked.train(budget=budget))
    assert (ended.code, ended.message.reason) == (75, reason), ended.log
    assert "activation checkpointing" in ended.message.message
    assert "777" not in ended.message.message
