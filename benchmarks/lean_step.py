"""Compares the CPU time of a LoRA step with the lean layers of GPUs and without them.

    python -m benchmarks.lean_step [--model HuggingFaceTB/SmolLM2-135M-Instruct] [--tokens 512]

Two copies of the model take turns in one process, and each goes first in every other pair of steps.
"""

import argparse
import statistics
import time
from collections.abc import Callable
from pathlib import Path

import torch
from huggingface_hub import snapshot_download

from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.lean_check import choose_lean_layers
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from fedtrain.recipes.training.runner import ModelRunner

RECORDS = 8


def prepare_step(folder: Path, tokens: int, *, lean: bool) -> Callable[[], float]:
    """A function that takes a step in float32, and returns its CPU seconds."""
    recipe = SFT(folder, SFTSettings.parse(["--lora"], {}), TaskContext(), rank=8, bf16=False)
    runner = ModelRunner(recipe)
    if lean:
        print(*choose_lean_layers(recipe, runner.device, runner.ranks, bf16=False), sep="\n")
    loop = OrdinaryLoop(runner)
    batch = recipe.objective.collate([recipe.objective.make_up(tokens // RECORDS)] * RECORDS)
    recipe.model.train()

    def take_step() -> float:
        start = time.process_time()
        loop._take_step(batch)
        return time.process_time() - start

    take_step()  # The first one allocates the optimizer's state.
    return take_step


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.lean_step", description=__doc__)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--tokens", type=int, default=512)
    parser.add_argument("--pairs", type=int, default=6)
    given = parser.parse_args()
    if torch.cuda.is_available():
        parser.error("this measures the CPU; hide the GPUs with CUDA_VISIBLE_DEVICES=")
    folder = Path(snapshot_download(given.model, allow_patterns=["*.json", "*.safetensors"]))
    steps = {lean: prepare_step(folder, given.tokens, lean=lean) for lean in (False, True)}
    ratios = []
    for pair in range(given.pairs):
        seconds = {lean: steps[lean]() for lean in sorted(steps, reverse=bool(pair % 2))}
        print(f"PEFT {seconds[False]:.2f} s, lean {seconds[True]:.2f} s", flush=True)
        ratios.append(seconds[True] / seconds[False])
    print(f"lean / PEFT: {statistics.median(ratios):.3f} ({min(ratios):.3f} to {max(ratios):.3f})")


if __name__ == "__main__":
    main()
