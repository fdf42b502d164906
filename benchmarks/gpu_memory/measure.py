"""Measures one row in a process of its own."""

import dataclasses
import json
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from benchmarks.gpu_memory.rows import Row
from devcluster import simulated_gpu


class Peak(NamedTuple):
    """The most bytes that were in tensors, and that torch's allocator held, in the whole run."""

    allocated: int
    reserved: int


def measure_peak(row: Row) -> Peak:
    """Raises RuntimeError with the recipe's log if it fails, as it does on too small a card."""
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks.gpu_memory.rank", json.dumps(dataclasses.asdict(row))],
        env=simulated_gpu.build_environment(mib=row.card, hollow=True),
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=1800,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"{row.title} failed:\n{done.stderr}")
    return Peak(*json.loads(done.stdout))
