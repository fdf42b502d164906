"""Measures how fast the aggregator turns update files into a global model, and its memory.

The benchmark measures the whole process `python -m fedtrain.aggregation`, from start to exit. The
measured time includes the checks of all files in child processes, the hash of every byte, the sums,
and the flushed result.

In a cold run, none of the update files is in the page cache. In a warm run, all update files are in
the page cache, if they fit. For comparison, `fio` repeats the reads and writes of an aggregation
without the page cache. The benchmark also measures how fast it can read and hash the update files.
"""

import contextlib
import os
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from blake3 import blake3

from benchmarks import disk, exchange
from fedtrain.contract import (
    MODEL_FILE,
    UPDATE_FILE,
    AggregateTask,
    encode_task,
    update_folder,
)
from fedtrain.files import page_cache
from fedtrain.files.tensorfile import PIECE_BYTES

TRAINER = Path(__file__).parents[1] / "trainer"
MIB = 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """An aggregation to measure: of `updates` files with `megabytes` (10**6 bytes) each, in
    `repeat` cold and `repeat` warm runs.
    """

    updates: int
    megabytes: int
    repeat: int


CASES = (
    Case(updates=8, megabytes=400, repeat=7),
    Case(updates=8, megabytes=2000, repeat=3),
    Case(updates=64, megabytes=100, repeat=3),
)


QUICK = (
    Case(updates=8, megabytes=400, repeat=3),
    Case(updates=64, megabytes=100, repeat=1),
    Case(updates=8, megabytes=2000, repeat=1),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Measured:
    """The time and memory that the aggregator needed for one `Case`.

    read, written: bytes that one aggregation reads and writes. anonymous: peak RssAnon of the
    aggregator and its child processes together, sampled every 10 ms. resident: the largest peak
    resident memory (VmHWM) of a single process.
    """

    case: Case
    threads: int
    read: int
    written: int
    cold: tuple[float, ...]
    warm: tuple[float, ...]
    fio: tuple[float, ...]
    processor: float
    reading: float
    hashing: float
    anonymous: int
    resident: int


def measure(case: Case, threads: int | None = None, folder: str | None = None) -> Measured:
    """Measure the aggregator in a temporary folder. Raises RuntimeError if an aggregation fails."""
    threads = threads or min(len(os.sched_getaffinity(0)), 8)
    needed = (case.updates + 3) * case.megabytes * 1_000_000
    if shutil.disk_usage(folder or tempfile.gettempdir()).free < needed:
        raise RuntimeError(
            f"{needed / 1e9:.1f} GB are needed for {case}; use --folder for another disk"
        )
    with tempfile.TemporaryDirectory(prefix="fedtrain-bench-", dir=folder) as name:
        root = Path(name)
        task = exchange.made(root, case.updates, case.megabytes * 1_000_000)
        base = root / task.model.path / MODEL_FILE
        files = [base, *(root / update_folder(p, 1, 1) / UPDATE_FILE for p, _ in task.candidates)]
        cold: list[float] = []
        warm: list[float] = []
        fio: list[float] = []
        processor: list[float] = []
        memory: list[dict[str, int]] = []
        for _ in range(case.repeat):
            for runs, prepare in ((cold, _forget), (warm, _fetch)):
                prepare(files)
                before = resource.getrusage(resource.RUSAGE_CHILDREN)
                seconds, peak = run_aggregator(task, root, threads)
                after = resource.getrusage(resource.RUSAGE_CHILDREN)
                used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
                shutil.rmtree(root / task.output)
                runs.append(seconds)
                processor.append(used)
                memory.append(peak)
            _forget(files)
            best = disk.seconds(files, base.stat().st_size, root)
            fio += [] if best is None else [best]
        return Measured(
            case=case,
            threads=threads,
            read=sum(file.stat().st_size for file in files),
            written=base.stat().st_size,
            cold=tuple(cold),
            warm=tuple(warm),
            fio=tuple(fio),
            processor=statistics.median(processor),
            reading=_bandwidth(files, threads, _read),
            hashing=_bandwidth(files, threads, _hash),
            anonymous=max(one["anonymous"] for one in memory),
            resident=max(one["resident"] for one in memory),
        )


def table(figures: Sequence[Measured]) -> str:
    """A Markdown table with a column for each case. Speeds count all bytes that the aggregator
    reads and writes.
    """

    def seconds(of: Callable[[Measured], tuple[float, ...]]) -> Callable[[Measured], str]:
        def cell(one: Measured) -> str:
            taken = sorted(of(one))
            if not taken:
                return "not installed"
            rate = (one.read + one.written) / statistics.median(taken) / 1e9
            spread = f"{taken[0]:.2f}-{taken[-1]:.2f}"
            return f"{statistics.median(taken):.2f} s ({spread}), {rate:.2f} GB/s"

        return cell

    def part(one: Measured) -> str:
        if not one.fio:
            return "unknown"
        return f"{statistics.median(one.fio) / statistics.median(one.cold):.0%}"

    rows: dict[str, Callable[[Measured], str]] = {
        "cold, start to exit: median (fastest-slowest)": seconds(lambda one: one.cold),
        "warm": seconds(lambda one: one.warm),
        "fio, direct, the same reads and writes": seconds(lambda one: one.fio),
        "cold, compared with fio": part,
        "processor seconds, median": lambda one: f"{one.processor:.2f}",
        "reading the files, warm": lambda one: f"{one.reading:.2f} GB/s",
        "reading and BLAKE3, warm": lambda one: f"{one.hashing:.2f} GB/s",
        "peak anonymous memory, children included": lambda one: f"{one.anonymous / MIB:.0f} MiB",
        "peak resident memory of one process": lambda one: f"{one.resident / MIB:.0f} MiB",
    }
    titles = [
        f"{one.case.updates} updates of {one.case.megabytes} MB, {one.threads} threads, "
        f"{one.case.repeat} runs"
        for one in figures
    ]
    lines = [f"| from files to file | {' | '.join(titles)} |", "|---" * (len(titles) + 1) + "|"]
    for name, cell in rows.items():
        lines.append(f"| {name} | {' | '.join(cell(one) for one in figures)} |")
    return "\n".join(lines)


def _forget(files: Sequence[Path]) -> None:
    """Make the kernel drop the update files from the page cache; it drops only flushed files."""
    for file in files:
        with open(file, "rb") as opened:
            page_cache.evict(opened.fileno(), 0, 0)


def _fetch(files: Sequence[Path]) -> None:
    for file in files:
        _read(file)


def _bandwidth(files: Sequence[Path], threads: int, use: Callable[[Path], None]) -> float:
    """The GB/s at which the function `use` reads files: the faster of two runs, so that the page
    cache is warm.
    """
    nbytes = sum(file.stat().st_size for file in files)
    best = float("inf")
    with ThreadPoolExecutor(threads) as pool:
        for _ in range(2):
            began = time.perf_counter()
            list(pool.map(use, files))
            best = min(best, time.perf_counter() - began)
    return nbytes / best / 1e9


def _pieces(path: Path) -> Iterator[memoryview]:
    buffer = memoryview(bytearray(PIECE_BYTES))
    with open(path, "rb", buffering=0) as file:
        while count := file.readinto(buffer):
            yield buffer[:count]


def _read(path: Path) -> None:
    for _ in _pieces(path):
        pass


def _hash(path: Path) -> None:
    whole = blake3()
    for piece in _pieces(path):
        whole.update(piece)


def run_aggregator(task: AggregateTask, root: Path, threads: int) -> tuple[float, dict[str, int]]:
    """Seconds and memory of the aggregator's process.

    Raises RuntimeError if the aggregator fails.
    """
    environment = {
        **os.environ,
        "PYTHONPATH": str(TRAINER),
        "FEDTRAIN_TASK": encode_task(task),
        "FEDTRAIN_ROOT": str(root),
        "FEDTRAIN_THREADS": str(threads),
        "FEDTRAIN_TERMINATION_LOG": str(root / "message"),
    }
    return run_process([sys.executable, "-m", "fedtrain.aggregation"], environment)


def run_process(
    command: Sequence[str], environment: Mapping[str, str]
) -> tuple[float, dict[str, int]]:
    """Seconds and peak memory of a command. Raises RuntimeError if it fails."""
    peak = {"anonymous": 0, "resident": 0}
    began = time.perf_counter()
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        while process.poll() is None:
            anonymous, resident = _memory(process.pid)
            peak["anonymous"] = max(peak["anonymous"], anonymous)
            peak["resident"] = max(peak["resident"], resident)
            time.sleep(0.01)
        seconds = time.perf_counter() - began
        output = process.stdout.read() if process.stdout else ""
    if process.returncode != 0:
        raise RuntimeError(f"{' '.join(command)} exited {process.returncode}: {output}")
    return seconds, peak


def _memory(pid: int) -> tuple[int, int]:
    """The anonymous memory (RssAnon) of a process and its children together, and the largest peak
    resident memory (VmHWM) of one of them.
    """
    anonymous = resident = 0
    with contextlib.suppress(OSError):
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        for one in [str(pid), *children]:
            with contextlib.suppress(OSError):
                for line in Path(f"/proc/{one}/status").read_text().splitlines():
                    if line.startswith("RssAnon:"):
                        anonymous += int(line.split()[1]) * 1024
                    elif line.startswith("VmHWM:"):
                        resident = max(resident, int(line.split()[1]) * 1024)
    return anonymous, resident
