"""Answers long prompts with a row's model on a hollow simulated GPU, and prints the batches."""

import contextlib
import json
import sys
import tempfile
from pathlib import Path

import torch

from benchmarks.gpu_memory.checkpoint import write_checkpoint
from benchmarks.gpu_memory.rank import replace_missing_parts
from benchmarks.gpu_memory.rows import ROWS
from fedtrain.recipes.sft.questions import Prompt
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.training.memory import count_trained_bytes
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.recipes.parts import build_recipe


def generate(folder, row, count):
    """The batches are planned for 256 new tokens, but the answers end with their second."""
    write_checkpoint(row.config, folder, torch.bfloat16)
    with replace_missing_parts(row.build_spec().script_parameters, row):
        recipe = build_recipe(SFT, folder, "--max-new-tokens=256", rank=row.rank, bf16=True)
        runner = ModelRunner(recipe, bf16=True)
    model, batches = recipe.model.eval(), []
    # A resident pod also holds the gradients and AdamW's two moments.
    _held = torch.empty(3 * count_trained_bytes(model), dtype=torch.uint8, device="cuda")

    def note_batch(_, __, inputs):
        if "cache" not in inputs:
            batches.append(len(inputs["input_ids"]))

    def stop_answers(_, __, inputs, output):
        if "cache" in inputs:
            end = torch.eye(3, device="cuda")[recipe.tokenizer.eos_token_id]
            output.logits = end.repeat(len(output.logits), 1, 1)

    model.register_forward_pre_hook(note_batch, with_kwargs=True)
    model.register_forward_hook(stop_answers, with_kwargs=True)
    torch.cuda.reset_peak_memory_stats()
    # Every other prompt is a token shorter, so that attention needs a mask. None share a prefix.
    prompts = [Prompt((5 + n,) * (1800 - n % 2), ()) for n in range(count)]
    recipe.scorer._generate(runner, prompts)
    return {"batches": batches, "GiB": round(torch.cuda.max_memory_allocated() / 2**30, 1)}


if __name__ == "__main__":
    name, count = json.loads(sys.argv[1])
    with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(sys.stderr):
        found = generate(Path(folder), ROWS[name], count)
    print(json.dumps(found))
