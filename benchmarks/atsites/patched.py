"""Measures the memory of agent and gateway while a site downloads, uploads and patches a model."""

import contextlib
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from benchmarks import fromfiles
from benchmarks.atsites import memory
from benchmarks.atsites.site import Site, site
from benchmarks.federations import watching
from benchmarks.harness.coordinator import Coordinator, coordinating
from benchmarks.page import Row
from fedtrain.contract import MANIFEST_FILE, AggregateTask, ModelRef, global_folder
from fedtrain.files.manifest import Manifest

MIB = 2**20
SITE = "patched"
PROGRAMS = ("fedtrain.verify", "fedtrain.patch")
"""What the agent runs in processes of their own, one at a time."""

PATIENCE = 1800.0
"""The time limit for each of the site's two tasks, in seconds."""


def measure(folder: Path, nbytes: int) -> list[Row]:
    """Let a site train a model of `nbytes` bytes for one round, and patch it for the next.

    Raises RuntimeError if the site gets the second model in any other way.
    """
    programs = Counter[str]()
    with (
        coordinating(folder / "run") as coordinator,
        site(coordinator, SITE, folder / "site", coordinator.url, numbers=nbytes // 4) as agent,
    ):
        assert coordinator.process is not None
        first = coordinator.model(size=nbytes // 4)
        offer = coordinator.offer(SITE, first)

        def is_finished() -> bool:
            progress = coordinator.progress(offer)
            return progress is not None and progress.is_finished

        programs |= _watch_programs(agent, is_finished, "the first task")
        coordinator.withdraw(offer)
        second, aggregator = _aggregate(coordinator, first)
        coordinator.offer(SITE, second, number=2)
        programs |= _watch_programs(agent, (agent.exchange / second.path).exists, "the patch")
        log = agent.log.read_text()
        if "is patching the global model" not in log or "cannot patch" in log:
            raise RuntimeError(f"the site has not patched its model:\n{log}")
        if missed := [name for name in PROGRAMS if name not in programs]:
            raise RuntimeError(f"{missed[0]} ended before it was measured; use a larger model")
        alone = memory.peak(agent.pid)
        peaks = {
            "the gateway": memory.peak(coordinator.process.pid),
            "the aggregator": aggregator,
            "the agent": alone,
            **{f"`{name}`": programs[name] for name in PROGRAMS},
            "the agent and the larger of these programs": alone + max(programs.values()),
        }
    return [(f"peak memory of {who}", "150 MiB", f"{n / MIB:.0f} MiB") for who, n in peaks.items()]


def _watch_programs(agent: Site, is_done: Callable[[], bool], what: str) -> Counter[str]:
    """Wait for `is_done`, and return the peak memory of each program that the agent has run."""
    peaks = Counter[str]()

    def sample() -> bool:
        for pid in watching.descendants(agent.pid):
            # A process that has ended meanwhile has no memory to measure.
            with contextlib.suppress(OSError, IndexError):
                words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                for name in {word.removesuffix(".__main__") for word in words} & set(PROGRAMS):
                    peaks[name] = max(peaks[name], memory.peak(pid))
        return is_done()

    watching.until(sample, PATIENCE, what)
    return peaks


def _aggregate(coordinator: Coordinator, model: ModelRef) -> tuple[ModelRef, int]:
    """Aggregate the site's update; return the new model and the aggregator's peak memory."""
    task = AggregateTask(
        training=coordinator.training,
        uid=coordinator.uid,
        round=1,
        attempt=1,
        model=model,
        output=global_folder(1, 1),
        candidates=((SITE, 1),),
        minimum=1,
        download={"name": "Int2"},
    )
    _, peak = fromfiles.run_aggregator(task, coordinator.root, threads=2)
    manifest = Manifest.from_json((coordinator.root / task.output / MANIFEST_FILE).read_text())
    return ModelRef(path=task.output, digest=manifest.digest), peak["resident"]
