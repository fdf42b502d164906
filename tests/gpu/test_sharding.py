"""The recipes on two GPUs, with FSDP and with DDP."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import torch

from fedtrain.contract import BASE_ENV, DATA_ENV
from fedtrain.recipes import script
from tests.support.recipes.classifier import ClassifierSite, an_encoder, save_base
from tests.support.recipes.sft import Site, a_model, distance, write_script

pytestmark = [pytest.mark.gpu, pytest.mark.release]

WATCH = """
import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook
from fedtrain.recipes.sft import pieces
pieces._LOGITS_PER_PIECE = 2 * 32

def watch(layer, given):
    if isinstance(layer, torch.nn.Linear):
        seen.add(f"<{layer.weight.dtype} on {given[0].device.type}>")

def note_piece(self, states, targets, score=pieces.Pieces._score_piece):
    seen.add(f"<piece of {len(states)}>")
    return score(self, states, targets)

def note_step(optimizer, *_):
    seen.update(f"<step in {p.dtype}>" for group in optimizer.param_groups for p in group["params"])

seen, pieces.Pieces._score_piece = set(), note_piece
torch.nn.modules.module.register_module_forward_pre_hook(watch)
register_optimizer_step_pre_hook(note_step)
"""


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    site = Site(tmp_path, monkeypatch)
    a_model(tie_word_embeddings=True).bfloat16().save_pretrained(site.base)
    yield site
    site.exchange.stop()


def train_alone_and_on_two(
    site: Site, *, bf16: bool, fsdp: bool, **options: object
) -> tuple[float, str]:
    """The distance between the two updates, and the log of the two ranks."""
    if torch.cuda.device_count() < 2:
        pytest.skip("needs two GPUs")
    if bf16 and not torch.cuda.is_bf16_supported(including_emulation=False):
        pytest.skip("needs a GPU with bfloat16")
    site.patch.setattr(script, "has_fast_bf16", lambda: bf16)
    site.begin()
    options["epochs"] = 2  # in two of the steps, one rank has no record
    one, two = site.task(**options), site.task(1, 2, fsdp=fsdp, **options)
    site.run(one)
    ended = site.exchange.run(
        write_script(site, bf16=bf16, setup=WATCH) + "print(*seen, flush=True)\n",
        two,
        processes=2,
        arguments=[*site.words, "--micro-batch-size=1"],
        env={BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"},
    )
    assert ended.code == 0, ended.log
    assert "<step in torch.float32>" in ended.log
    assert "<step in torch.bfloat16>" not in ended.log
    assert "on cpu>" not in ended.log
    alone, shared = (site.exchange.receipt(task).metrics["loss"] for task in (one, two))
    assert shared == pytest.approx(alone, rel=2e-2 if bf16 else 1e-5)
    return distance(site.update(two), site.update(one)), ended.log


def test_sharded_ranks_gather_bfloat16_and_never_run_the_model_on_the_cpu(site: Site) -> None:
    apart, log = train_alone_and_on_two(site, bf16=True, fsdp=True, packing=True)
    assert "<piece of 2>" in log
    assert apart < 0.2  # Adam magnifies rounding
    assert "<torch.bfloat16 on cuda>" in log
    assert "<torch.float32 on cuda>" not in log


@pytest.mark.parametrize("fsdp", [True, False])
def test_two_ranks_in_float32_train_as_one_does(site: Site, fsdp: bool) -> None:
    apart, log = train_alone_and_on_two(site, bf16=False, fsdp=fsdp, packing=True)
    assert "<piece of 2>" in log
    assert apart < 1e-3
    assert "<torch.bfloat16 on cuda>" not in log


# In eight steps at the higher rate, Adam magnifies bfloat16's rounding until the losses differ.
@pytest.mark.parametrize(("bf16", "rate"), [(True, 0.001), (False, 0.01)])
def test_a_sharded_classifier_passes_its_probe_and_trains_as_one_rank_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bf16: bool, rate: float
) -> None:
    site = ClassifierSite(tmp_path, monkeypatch)
    save_base(site.base, an_encoder().bfloat16())
    try:
        _, log = train_alone_and_on_two(site, bf16=bf16, fsdp=True, learningRate=rate)
    finally:
        site.exchange.stop()
    has_float32_layers = "<torch.float32 on cuda>" in log
    assert has_float32_layers == (not bf16)
