"""Measures what the aggregator gains from more cores, with DiLoCo and `Int4` in both directions.

It times the second round, which also reads the strategy's state, with the files in the page cache.
The time for a tiny model is subtracted, because a process's start does not grow with the model.
"""

import dataclasses
import json
import os
import shutil
import statistics
import tempfile
from collections.abc import Mapping
from pathlib import Path

from benchmarks import exchange, fromfiles
from fedtrain.contract import (
    AGGREGATOR_THREADS,
    MANIFEST_FILE,
    RECEIPT_FILE,
    AggregateTask,
    CodecSettings,
    ModelRef,
    global_folder,
    update_folder,
)

WEIGHTS, UPDATES, RUNS = 200_000_000, 4, 5
_TINY = 1000
_CODEC: CodecSettings = {"name": "Int4"}


def measure(folder: str | None = None) -> dict[int, list[float]]:
    """The seconds of each run, for 1, 2, 4 and 8 cores, as far as this machine has them."""
    available = min(len(os.sched_getaffinity(0)), AGGREGATOR_THREADS)
    seconds: dict[int, list[float]] = {cores: [] for cores in (1, 2, 4, 8) if cores <= available}
    with tempfile.TemporaryDirectory(prefix="fedtrain-bench-", dir=folder) as name:
        large, tiny = Path(name, "large"), Path(name, "tiny")
        work, start = prepare_second_round(large, WEIGHTS), prepare_second_round(tiny, _TINY)
        for _ in range(RUNS):
            for cores, runs in seconds.items():
                runs.append(time_round(work, large, cores) - time_round(start, tiny, cores))
    return seconds


def prepare_second_round(root: Path, weights: int) -> AggregateTask:
    """Aggregate the first round, and submit its updates again for the second."""
    first = dataclasses.replace(
        exchange.made(root, UPDATES, 4 * weights, codec=_CODEC),
        strategy={"name": "DiLoCo", "learningRate": 0.7, "momentum": 0.9},
        download=_CODEC,
    )
    fromfiles.run_aggregator(first, root, threads=2)
    digest = json.loads((root / first.output / MANIFEST_FILE).read_text())["digest"]
    for participant, _ in first.candidates:
        update = root / update_folder(participant, 2, 1)
        shutil.copytree(root / update_folder(participant, 1, 1), update)
        receipt = json.loads((update / RECEIPT_FILE).read_text()) | {"round": 2, "base": digest}
        (update / RECEIPT_FILE).write_text(json.dumps(receipt))
    model = ModelRef(path=first.output, digest=digest)
    return dataclasses.replace(first, round=2, model=model, output=global_folder(2, 1))


def time_round(task: AggregateTask, root: Path, cores: int) -> float:
    """The aggregator is confined to `cores`, because it has more threads than those that sum."""
    allowed = os.sched_getaffinity(0)
    os.sched_setaffinity(0, sorted(allowed)[:cores])
    try:
        seconds, _ = fromfiles.run_aggregator(task, root, cores)
    finally:
        os.sched_setaffinity(0, allowed)
    shutil.rmtree(root / task.output)
    return seconds


def format_table(seconds: Mapping[int, list[float]]) -> str:
    """The serial share is the s of Amdahl's law, in which n cores take s + (1 - s) / n as long."""
    lines = ["| Cores | Median (fastest-slowest) | Speedup | Serial share |", "|---|---|---|---|"]
    for cores, runs in seconds.items():
        median = statistics.median(runs)
        speedup = statistics.median(seconds[1]) / median
        serial = f"{(cores / speedup - 1) / (cores - 1):.0%}" if cores > 1 else ""
        time = f"{median:.2f} s ({min(runs):.2f}-{max(runs):.2f})"
        lines.append(f"| {cores} | {time} | {speedup:.2f} | {serial} |")
    return "\n".join(lines)
