"""Tests the recipe's duration, packing, FSDP and 4-bit weights with a tiny model."""

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from fedtrain import Round
from fedtrain.contract import BASE_ENV, DATA_ENV
from fedtrain.errors import ContractError
from fedtrain.recipes import script as recipe_script
from fedtrain.recipes.training import time_limit
from fedtrain.recipes.training.batches import pad_records
from fedtrain.recipes.training.packing import check_packing, pack_batch
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.recipes.sft import RECORDS, Site, a_model, distance, write_script
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def run_ranks(site: Site, task: Any, *words: str, bf16: bool = False, setup: str = "") -> str:
    """Do a task in two processes, and return their log."""
    script = write_script(site, bf16=bf16, setup=setup)
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    ended = site.exchange.run(script, task, processes=2, arguments=[*site.words, *words], env=env)
    assert ended.code == 0, ended.log
    return ended.log


def tick(site: Site, seconds: float) -> None:
    """Make every step take `seconds`."""
    site.patch.setattr(time_limit, "monotonic", itertools.count(1000, seconds).__next__)


def test_a_duration_takes_the_steps_that_fit_and_follows_the_schedule(site: Site) -> None:
    site.begin("--lora")
    options = {"batchSize": 2, "schedule": "Cosine", "warmup": 0.5}
    counted = site.task(2, 1, steps=4, **options)
    fast, slow = (site.task(2, attempt, seconds=60, **options) for attempt in (2, 3))
    tick(site, 15)
    site.run(site.task(1, seconds=60, **options))  # which notes where round 2 begins
    site.run(counted, fast)
    assert np.array_equal(site.update(fast), site.update(counted))
    tick(site, 40)
    site.run(slow)
    receipts = [site.exchange.receipt(task) for task in (counted, fast, slow)]
    assert [receipt.steps for receipt in receipts] == [4, 4, 2]
    assert receipts[0].samples == receipts[1].samples > receipts[2].samples > 0


@pytest.mark.parametrize("saved", [2, pytest.param(4, marks=for_release)])
def test_a_resumed_round_trains_for_the_rest_of_its_duration(site: Site, saved: int) -> None:
    site.begin("--lora")
    whole, broken, resumed = (site.task(2, n, seconds=60, schedule="Linear") for n in (1, 2, 3))
    tick(site, 15)
    site.run(whole)
    resume, step, steps = Round.resume, Round.step, []

    def fail_once(rnd: Round) -> None:
        step(rnd)
        steps.append(rnd.number)
        if len(steps) == saved:
            raise MemoryError

    site.patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=2, **parts))
    site.patch.setattr(Round, "step", fail_once)
    with pytest.raises(MemoryError):
        site.run(broken)
    site.run(resumed)
    assert len(steps) == site.exchange.receipt(resumed).steps == 4
    assert np.array_equal(site.update(whole), site.update(resumed))


@for_release
@pytest.mark.processes
def test_ranks_whose_clocks_differ_stop_at_the_same_step(site: Site) -> None:
    site.begin("--lora")
    one, two = site.task(steps=4, schedule="Linear"), site.task(1, 2, seconds=60, schedule="Linear")
    site.run(one)
    setup = "import itertools, os\nfrom fedtrain.recipes.training import time_limit as clock\n"
    setup += "clock.monotonic = itertools.count(0, 15 + 25 * int(os.environ['RANK'])).__next__"
    run_ranks(site, two, setup=setup)
    assert site.exchange.receipt(two).steps == 4
    assert distance(site.update(two), site.update(one)) < 1e-4


@pytest.mark.parametrize("shape", [pytest.param("answers", marks=for_release), "text"])
def test_packed_records_give_the_loss_and_the_update_of_padded_ones(site: Site, shape: str) -> None:
    if shape == "text":  # every token has a label, also the first one after a border
        lines = (f'{{"text": "{f"w{5 + n} w9 " * (1 + n % 4)}"}}\n' for n in range(RECORDS))
        (site.data / "train.jsonl").write_text("".join(lines))
        (site.data / "test.jsonl").write_text('{"text": "w30 w20"}\n')
    site.begin()
    padded, packed = site.task(steps=3), site.task(1, 2, steps=3, packing=True)
    site.run(padded)
    sum_losses, rows = ModelRunner.sum_losses, []

    def note_rows(runner: ModelRunner, model: Any, inputs: Any) -> Any:
        rows.append(len(inputs["input_ids"]))
        return sum_losses(runner, model, inputs)

    site.patch.setattr(ModelRunner, "sum_losses", note_rows)
    site.run(packed)
    assert rows == [1, 1, 1]
    one, other = site.exchange.receipt(padded), site.exchange.receipt(packed)
    assert other.metrics["loss"] == pytest.approx(one.metrics["loss"], rel=1e-5)
    assert other.samples == one.samples
    assert distance(site.update(packed), site.update(padded)) < 1e-3


@pytest.mark.parametrize(
    ("size", "expected"), [(None, [[9], [5, 1], [3, 2, 1]]), (2, [[9], [5, 1], [3, 2], [1]])]
)
def test_a_row_keeps_to_its_limits(size: int | None, expected: list[list[int]]) -> None:
    batch = pad_records({"input_ids": [n] * n, "labels": [n] * n} for n in (1, 3, 9, 2, 5, 1))
    rows = pack_batch(batch, size=size, tokens=6)
    for row, lengths in zip(rows, expected, strict=True):
        assert row["input_ids"].tolist() == [[n for n in lengths for _ in range(n)]]
        assert row["position_ids"].tolist() == [[at for n in lengths for at in range(n)]]


@pytest.mark.filterwarnings("ignore")  # about missing kernels
@pytest.mark.parametrize("kind", ["mamba", "bloom"])
def test_packing_is_refused_if_records_would_see_each_other(kind: str) -> None:
    with pytest.raises(ContractError, match=f"packing.*{kind}"):
        check_packing(a_model(kind))


@for_release
@pytest.mark.processes
@pytest.mark.parametrize("lora", [False, True])
def test_two_sharded_processes_train_as_one_does(site: Site, lora: bool) -> None:
    a_model(tie_word_embeddings=True).save_pretrained(site.base)
    site.begin(*["--lora"] * lora)
    # The ranks have 3 and 2 micro-batches in the first step.
    options = {"steps": 2, "batchSize": 5, "gradientCheckpointing": lora, "packing": lora}
    one, two = site.task(**options), site.task(1, 2, fsdp=True, **options)
    site.run(one)
    setup = "from fedtrain.recipes.training import tasks\nloop = tasks.OrdinaryLoop\n"
    setup += "tasks.OrdinaryLoop = lambda runner, **options: "
    setup += "print(set(map(type, runner.recipe.model.parameters()))) or loop(runner)"
    log = run_ranks(site, two, "--micro-batch-size=1", setup=setup)
    assert "{<class 'torch.distributed.tensor.DTensor'>}" in log
    assert distance(site.update(two), site.update(one)) < 1e-4
    alone, shared = site.exchange.receipt(one), site.exchange.receipt(two)
    assert (alone.steps, alone.samples) == (shared.steps, shared.samples)
    assert shared.metrics["loss"] == pytest.approx(alone.metrics["loss"], rel=1e-5)


@for_release
@pytest.mark.processes
def test_frozen_weights_in_bfloat16_can_be_sharded_too(site: Site) -> None:
    site.patch.setattr(recipe_script, "has_fast_bf16", lambda: True)
    site.begin("--lora")
    one, two = site.task(steps=2), site.task(1, 2, steps=2, fsdp=True)
    site.run(one)
    run_ranks(site, two, bf16=True)
    alone, shared = site.exchange.receipt(one), site.exchange.receipt(two)
    assert shared.metrics["loss"] == pytest.approx(alone.metrics["loss"], rel=1e-2)
    assert distance(site.update(two), site.update(one)) < 0.2  # Adam magnifies rounding


@for_release
@pytest.mark.processes
def test_ranks_train_together_if_only_one_has_a_cpu_with_bfloat16(site: Site) -> None:
    site.begin()
    one, two = site.task(steps=2), site.task(1, 2, steps=2)
    site.run(one)
    run_ranks(site, two, setup="import os\nscript.has_fast_bf16 = lambda: os.getenv('RANK') == '0'")
    alone, shared = site.exchange.receipt(one), site.exchange.receipt(two)
    assert shared.metrics["loss"] == pytest.approx(alone.metrics["loss"], rel=1e-2)


@pytest.mark.filterwarnings("ignore")  # bitsandbytes warns about its CPU kernels
@pytest.mark.parametrize("bf16", [False, pytest.param(True, marks=for_release)])
def test_4_bit_weights_train_alike_before_and_after_an_evaluation(site: Site, bf16: bool) -> None:
    site.patch.setattr(recipe_script, "has_fast_bf16", lambda: bf16)
    site.begin("--lora")
    plain = site.task(steps=2)
    before, after = (site.task(1, attempt, steps=2, quantization="NF4") for attempt in (2, 3))
    site.run(plain)
    site.run(before, site.exchange.evaluate(), after)
    assert np.array_equal(site.update(before), site.update(after))
    exact, rounded = (site.exchange.receipt(task).metrics["loss"] for task in (plain, before))
    assert 1e-3 < abs(rounded / exact - 1) < 0.1


@pytest.mark.filterwarnings("ignore")  # bitsandbytes warns about its CPU kernels
@pytest.mark.parametrize(
    ("kind", "options", "warnings"),
    [
        ("mixtral", {"quantization": "NF4"}, 1),
        ("mixtral", {}, 0),
        ("llama", {"quantization": "NF4"}, 0),
    ],
)
def test_a_training_warns_that_nf4_leaves_experts_unquantized(
    site: Site, capfd: pytest.CaptureFixture[str], kind: str, options: dict[str, str], warnings: int
) -> None:
    a_model(kind).save_pretrained(site.base)
    site.begin("--lora")
    site.run(site.task(steps=1, **options))
    assert capfd.readouterr().err.count("warning: recipe.quantization") == warnings


@pytest.mark.parametrize(
    ("kind", "words", "warnings"),
    [
        ("mixtral", [], 1),
        ("mixtral", ["--lora"], 0),
        ("llama", [], 0),
    ],
)
def test_a_training_warns_once_that_experts_learn_without_a_balancing_loss(
    site: Site, capfd: pytest.CaptureFixture[str], kind: str, words: list[str], warnings: int
) -> None:
    a_model(kind).save_pretrained(site.base)
    site.begin(*words)
    site.run(site.task(1, steps=1), site.task(2, steps=1))
    assert capfd.readouterr().err.count("load-balancing loss") == warnings
