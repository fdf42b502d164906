"""Measures the memory that a site needs for a small model and a script that imports only numpy."""

import contextlib
import time
from pathlib import Path

from benchmarks.atsites import memory
from benchmarks.atsites.site import site
from benchmarks.federations import watching
from benchmarks.harness.coordinator import coordinating
from benchmarks.page import Row

MIB = 2**20
NUMBERS = 1000
"""The number of values in the model."""

TRAINS = 2.0
"""How long the site's script takes to train, in seconds."""


def measure(folder: Path) -> list[Row]:
    """Let a site train for one round; sample the memory of the agent and its child processes."""
    peak, processes = 0, 0
    with (
        coordinating(folder / "run") as coordinator,
        site(
            *(coordinator, "small", folder / "site", coordinator.url),
            numbers=NUMBERS,
            seconds=TRAINS,
        ) as agent,
    ):
        offer = coordinator.offer("small", coordinator.model(size=NUMBERS))

        def is_sent() -> bool:
            nonlocal peak, processes
            pids = [agent.pid, *watching.descendants(agent.pid)]
            # A process that has ended meanwhile has no memory to measure.
            with contextlib.suppress(OSError, ValueError):
                peak, processes = max((peak, processes), (memory.together(pids), len(pids)))
            time.sleep(0.02)
            progress = coordinator.progress(offer)
            return progress is not None and progress.is_finished

        watching.until(is_sent, 120, "the task")
    what = f"memory of the agent and a script with numpy, {processes} processes together"
    return [(what, "120 MiB", f"{peak / MIB:.0f} MiB")]
