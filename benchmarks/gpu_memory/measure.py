"""Measures one row in a process of its own."""

import dataclasses
import json
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.gpu_memory.rows import Row
from devcluster import simulated_gpu


class Peak(NamedTuple):
    """The most bytes that were in tensors, and that torch's allocator held, in the whole run.

    A trial after which the recipe decides against keeping its activations does not count.
    """

    allocated: int
    reserved: int
    keeps_activations: bool


def measure_peak(row: Row) -> Peak:
    """Raises RuntimeError with the recipe's log if it fails, as it does on too small a card."""
    return Peak(*run_hollow("benchmarks.gpu_memory.rank", dataclasses.asdict(row), row.card))


def run_hollow(module: str, argument: object, card: int) -> Any:
    """Run a module that takes and prints JSON, on a hollow simulated GPU of `card` MiB."""
    environment = simulated_gpu.build_environment(mib=card, hollow=True)
    return json.loads(run_module(module, argument, environment).stdout)


def run_module(
    module: str, argument: object, environment: dict[str, str]
) -> subprocess.CompletedProcess[str]:
    """Run a module that takes JSON. Raises RuntimeError with its log if it fails."""
    done = subprocess.run(
        [sys.executable, "-m", module, json.dumps(argument)],
        env=environment,
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=1800,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"{module} failed for {argument}:\n{done.stderr}")
    return done
