"""Compares what more cores give a recipe's steps with what they give a plain matrix product.

    python -m benchmarks.recipe_cores [--cores 2] [--seconds 75]

One process takes turns between one thread and several, with the launcher's settings for OpenMP.
These are times on the clock, so the machine must be idle.
"""

import argparse
import os
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from fedtrain import launch
from fedtrain.common.limits import count_usable_cpus
from fedtrain.contract import READING, THREADS_ENV
from fedtrain.participant import devices

SIDE, PRODUCTS = 2048, 4


def prepare_work(model: str, tokens: int) -> dict[str, Callable[[], object]]:
    # OpenMP reads its settings when torch is imported.
    import torch
    from huggingface_hub import snapshot_download

    from benchmarks.lean_step import prepare_step

    folder = Path(snapshot_download(model, allow_patterns=["*.json", "*.safetensors"]))
    matrix, result = torch.randn(SIDE, SIDE), torch.zeros(SIDE, SIDE)

    def multiply() -> None:
        for _ in range(PRODUCTS):
            torch.mm(matrix, matrix, out=result)

    return {"step": prepare_step(folder, tokens, lean=False), "product": multiply}


def time_work(work: Callable[[], object], threads: int) -> float:
    os.environ[THREADS_ENV] = str(threads)
    devices.take_share(reading=READING, is_private=False)
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.recipe_cores", description=__doc__)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--tokens", type=int, default=512)
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=75, help="when to begin no further pair")
    given = parser.parse_args()
    if not 2 <= given.cores <= count_usable_cpus():
        parser.error(f"--cores must be at least 2, and this machine has {count_usable_cpus()}")
    deadline = time.monotonic() + given.seconds
    os.environ.pop("OMP_NUM_THREADS", None)
    os.environ |= {THREADS_ENV: str(given.cores), "CUDA_VISIBLE_DEVICES": ""}
    launch.prepare_environment(os.environ, nodes=1)
    works = prepare_work(given.model, given.tokens)

    speedups: dict[str, list[float]] = {name: [] for name in works}
    order = [1, given.cores]
    while not speedups["step"] or time.monotonic() < deadline:
        for name, work in works.items():
            seconds = {threads: time_work(work, threads) for threads in order}
            one, several = seconds[1], seconds[given.cores]
            print(f"{name}: {one:.2f} s on one core, {several:.2f} s on {given.cores}", flush=True)
            speedups[name].append(one / several)
        order.reverse()
    medians = {name: statistics.median(values) for name, values in speedups.items()}
    for name, values in speedups.items():
        print(f"speedup of a {name}: {medians[name]:.2f} ({min(values):.2f} to {max(values):.2f})")
    print(f"step / product: {medians['step'] / medians['product']:.2f}")


if __name__ == "__main__":
    main()
