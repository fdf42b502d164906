"""Times the rows on this machine's first GPU, with as many layers as fit for all of them."""

import json
import math
import os
import sys
import tempfile
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from benchmarks.gpu_memory.measure import run_module
from benchmarks.gpu_steps.rows import ROWS, WITHOUT_FLASH_ATTN, describe_row
from fedoperator.runtime.gpu_discovery import VISIBLE_ENV, find_gpus
from fedtrain.log import PREFIX


class Timing(NamedTuple):
    """speed: tokens a second. peak: in bytes. paths: fedtrain's log, which names its choices."""

    speed: float
    peak: int
    paths: list[str]


def compare_speeds(names: Sequence[str], config: Mapping[str, Any]) -> int:
    """Print the rows' speeds and fedtrain's chosen paths, and return 1 if a row has failed."""
    layers = config["num_hidden_layers"]
    while layers:
        with tempfile.TemporaryDirectory() as folder:
            prepared, _ = run_on_card("prepare", folder, {**config, "num_hidden_layers": layers})
            layers = prepared["layers"]
            print(f"Card: {prepared['card']}. Layers: {layers}.", flush=True)
            timings = time_rows(names, folder)
        if timings is not None:
            print_timings({name: timings[name] for name in names if name in timings})
            return int(timings.keys() != set(names))
        layers -= math.ceil(layers / 8)
    print("not even one layer fits; free the card, or pass --simulated", file=sys.stderr)
    return 1


def time_rows(names: Sequence[str], folder: str) -> dict[str, Timing] | None:
    """The rows that work on this card, or None as soon as one runs out of memory."""
    timings = {}
    for name in sorted(names, key=lambda name: name != "trl-best"):  # it needs the most memory
        system, _, fields = ROWS[name]
        print(f"timing {name}", file=sys.stderr)
        try:
            figures, log = run_on_card("time", folder, system, fields)
        except RuntimeError as error:  # A card without FlashAttention still runs the other rows.
            print(error, file=sys.stderr)
            continue
        if figures is None:
            print(f"{name} ran out of memory", file=sys.stderr)
            return None
        paths = [line.removeprefix(PREFIX) for line in log.splitlines() if line.startswith(PREFIX)]
        timings[name] = Timing(**figures, paths=paths)
    return timings


def run_on_card(*arguments: object) -> tuple[Any, str]:
    """The result and the log of a process that sees only one GPU, because TRL would use all."""
    environment = {**os.environ, VISIBLE_ENV: find_gpus()[0], "USE_HUB_KERNELS": "NO"}
    module = "timing_unsloth" if "Unsloth" in arguments else "timing"
    done = run_module(f"benchmarks.gpu_steps.{module}", arguments, environment)
    return json.loads(done.stdout.splitlines()[-1]), done.stderr  # Unsloth prints a banner first.


def print_timings(timings: Mapping[str, Timing]) -> None:
    for name, timing in timings.items():
        if timing.paths:
            print(f"\n{describe_row(name)}:", *timing.paths, sep="\n  ")
    print("\n| | Tokens a second | Peak, GiB |\n|---|---|---|")
    for name, timing in timings.items():
        print(f"| {describe_row(name)} | {timing.speed:,.0f} | {timing.peak / 2**30:.1f} |")
    print(f"\n{WITHOUT_FLASH_ATTN}")
