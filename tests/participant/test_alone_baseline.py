"""The baseline Alone equals a federation with one participant, and leaves the real one alone."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from fedtrain import rounds
from fedtrain.contract import (
    SCRATCH_ENV,
    ParticipantTask,
)
from fedtrain.errors import ContractError, DataError
from tests.support.participant.baseline import federate, publish_initial, train_alone


def read_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


class Script:
    """Trains a LoRA pair and an offset, with everything that a script can carry between rounds."""

    def __init__(self, federation: Any) -> None:
        self.federation, self.fails_in, self.trained = federation, 0, list[int]()

    def __call__(self, task: ParticipantTask) -> None:
        self.federation.perform(task)
        rank = (task.adapters or {}).get("rank", 3)
        a = np.random.default_rng(0).normal(size=(rank, 5)).astype(np.float32)
        b, offset = np.zeros((4, rank), np.float32), np.zeros(4, np.float32)
        target = np.random.default_rng(1).normal(size=(4, 5))

        def evaluate(_: Any) -> dict[str, float]:
            return {"loss": np.square(b @ a + offset[:, None] - target).mean()}

        for rnd in rounds({"lora_A": a, "lora_B": b, "offset": offset}, evaluate=evaluate):
            np.random.seed(rnd.seed)
            rnd.resume(every=1)
            self.trained.append(rnd.number)
            with (rnd.scratch / "visits").open("a") as visits:
                visits.write(".")
            rnd.state["steps"] = rnd.state.get("steps", 0) + 1
            for _ in range(rnd.state["steps"]):
                error = b @ a + offset[:, None] - target + np.random.normal(size=(4, 5))
                b -= 0.05 * error @ a.T
                a -= 0.05 * b.T @ error
                offset -= 0.05 * error.mean(axis=1)
            if rnd.number == self.fails_in:
                raise InterruptedError
            rnd.step()
            rnd.submit(samples=1)
            b += 100  # what a script does after it has submitted never counts


@pytest.mark.thorough
@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"exclude": ("offset",)},
        {"adapters": {"aggregation": "Product", "rank": 3}},
        {"adapters": {"aggregation": "Product", "rank": 2}},
    ],
    ids=["plain", "own layer", "Product", "own rank"],
)
def test_alone_equals_a_federation_of_one_and_leaves_its_files(
    federation: Any, fields: Any
) -> None:
    exchange, script = federation.exchange, Script(federation)
    widest = {"adapters": {**fields["adapters"], "rank": 3}} if "adapters" in fields else fields
    publish_initial(exchange, script, **widest)
    together = federate(exchange, script, **fields)
    scratch, exchanged = read_files(federation.scratch), read_files(exchange.root)
    assert train_alone(exchange, script, **fields) == pytest.approx(together, rel=1e-5)
    assert read_files(federation.scratch) == scratch
    sent = read_files(exchange.root).keys() - exchanged.keys()
    assert sent == {exchange.root / "updates/north/3/alone-1/receipt.json"}


def test_the_next_attempt_resumes_after_the_last_finished_round(federation: Any) -> None:
    exchange, script = federation.exchange, Script(federation)
    publish_initial(exchange, script)
    undisturbed = train_alone(exchange, script)
    script.fails_in = 3
    with pytest.raises(InterruptedError):
        train_alone(exchange, script, attempt=2)
    script.fails_in, script.trained = 0, []
    assert train_alone(exchange, script, attempt=3) == undisturbed
    assert script.trained == [3]


def test_a_model_that_diverges_fails_instead_of_being_measured(federation: Any) -> None:
    def diverge(task: ParticipantTask) -> None:
        federation.perform(task)
        model = {"w": np.zeros(4, np.float32)}
        for rnd in rounds(model, evaluate=lambda _: {"accuracy": 0.5}):
            model["w"] += np.nan
            rnd.submit(samples=1)

    federation.begin()
    with pytest.raises(DataError) as raised:
        train_alone(federation.exchange, diverge)
    assert raised.value.reason == "NotFinite"


@pytest.mark.promise
def test_a_task_with_a_privacy_budget_trains_nothing(federation: Any) -> None:
    exchange, script = federation.exchange, Script(federation)
    publish_initial(exchange, script)
    with pytest.raises(ContractError, match="Alone") as raised:
        train_alone(exchange, script, budget={"epsilon": 3, "delta": 1e-5, "rounds": 3})
    assert (raised.value.reason, script.trained) == ("BudgetUnsupported", [])


TORCH = """\
import sys
import torch
from torch import nn
from torch.distributed.fsdp import fully_shard
from fedtrain import rounds

torch.manual_seed(0)
layers = {"lora_A": nn.Linear(5, 2, bias=False), "lora_B": nn.Linear(2, 4, bias=False)}
model = nn.Sequential()
layers["norm"] = nn.BatchNorm1d(4) if "ddp" in sys.argv else nn.Tanh()
for name, layer in layers.items():
    model.add_module(name, layer)
x, y = torch.randn(32, 5), torch.randn(32, 4)
torch.distributed.init_process_group("gloo")
if "fsdp" in sys.argv:
    fully_shard(model)
else:
    model = nn.parallel.DistributedDataParallel(model, forward_sync_buffers=False)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.1)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)


@torch.no_grad()
def evaluate(model):
    return {"loss": (model.eval()(x) - y).square().mean()}


for rnd in rounds(model, optimizer=optimizer, evaluate=evaluate):
    torch.manual_seed(rnd.seed + torch.distributed.get_rank())
    for _ in range(3):
        batch = torch.randint(32, (8,))
        optimizer.zero_grad()
        (model(x[batch]) - y[batch]).square().mean().backward()
        optimizer.step()
        scheduler.step()
    rnd.submit(samples=32)
"""


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.parametrize(
    ("way", "fields"),
    [
        ("ddp", {"optimizer_state": "Keep"}),
        ("fsdp", {"optimizer_state": "Keep"}),
        ("fsdp", {"adapters": {"aggregation": "Product", "rank": 2}}),
    ],
)
def test_two_ranks_with_an_optimizer_and_a_schedule_agree_too(
    forked: Any, tmp_path: Path, way: str, fields: Any
) -> None:
    def run(task: ParticipantTask) -> None:
        scratch = {SCRATCH_ENV: str(tmp_path / "scratch")}
        ended = forked.run(TORCH, task, processes=2, arguments=[way], env=scratch)
        assert ended.code == 0, ended.log

    publish_initial(forked, run, **fields)
    together = federate(forked, run, **fields)
    assert train_alone(forked, run, **fields) == pytest.approx(together, rel=1e-4)
