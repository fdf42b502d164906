"""Takes one step with a GPU's defaults and one with padding, in one process or under torchrun."""

import json
import sys
from pathlib import Path
from unittest import mock

import torch
from torch.distributed.tensor import DTensor
from torch.nn.attention import varlen

from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.training import attention
from fedtrain.recipes.training.batches import RoundBatches
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.recipes.parts import build_recipe

LENGTHS = (31, 19, 12, 7, 3, 2)
WINDOW = 5
"""Shorter than most of the records."""


def make_records():
    generator = torch.Generator().manual_seed(0)
    rows = [torch.randint(3, 30, (length,), generator=generator).tolist() for length in LENGTHS]
    return [{"input_ids": ids, "labels": ids} for ids in rows]


def record_varlen_calls():
    return mock.patch.object(varlen, "varlen_attn", wraps=varlen.varlen_attn)


def take_step(folder, *, bf16, lora=True, fsdp=False, size=None, packing=False, kind=SFT, **more):
    """The gradient of a step, and the set of ways in which it computed attention."""
    torch.manual_seed(0)
    recipe = build_recipe(
        kind, folder, rank=4 if lora else None, bf16=bf16, maxLength=128, fsdp=fsdp, **more
    )
    tuning = recipe.settings
    runner = ModelRunner(recipe, bf16=bf16, micro_batch_size=size, packing=packing, fsdp=fsdp)
    loop, records, gradients = OrdinaryLoop(runner), make_records(), []
    runner.fit_training(records, tuning, has_moments=False)

    def note_gradients(*_):
        for weight in recipe.model.parameters():
            if weight.grad is not None:
                whole = (
                    weight.grad.full_tensor() if isinstance(weight.grad, DTensor) else weight.grad
                )
                gradients.append(whole.flatten().cpu())

    loop.optimizer.register_step_pre_hook(note_gradients)
    share = {"rank": runner.ranks.rank, "world": runner.ranks.world}
    (batch,) = RoundBatches(records=records, count=len(records), batch_size=8, seed=0, **share)
    recipe.model.train()
    with (
        record_varlen_calls() as fused,
        mock.patch.object(attention, "functional", wraps=attention.functional) as separate,
        mock.patch.object(attention, "sdpa_mask", wraps=attention.sdpa_mask) as dense,
    ):
        loop._take_step(batch)
    used = {
        "varlen": fused.called,
        "window": any(call.kwargs["window_size"][0] > 0 for call in fused.call_args_list),
        "separate": separate.scaled_dot_product_attention.called,
        "mask": runner.packing and (dense.called or runner._attention is None),
        "padded": not runner.packing,
    }
    return torch.cat(gradients), {name for name, is_used in used.items() if is_used}


def compare_steps(folder, **options):
    """The distance of the default step's gradient from the padded one, and its attention."""
    found, paths = take_step(folder, **options)
    expected, padded = take_step(folder, size=len(LENGTHS), **options)
    assert padded == {"padded"}
    return float(found.dist(expected) / expected.norm()), paths


def main():
    """Compare for each base model; the arguments are RESULTS, fsdp or ddp, and their folders."""
    results, mode, *folders = sys.argv[1:]
    compared = {}
    for name in folders:
        apart, paths = compare_steps(Path(name), bf16=True, fsdp=mode == "fsdp")
        compared[Path(name).name] = apart, sorted(paths)
    Path(f"{results}{torch.distributed.get_rank()}").write_text(json.dumps(compared))
    torch.distributed.destroy_process_group()
