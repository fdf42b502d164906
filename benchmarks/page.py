"""Writes the page with a benchmark's results, the machine and the versions of packages."""

import importlib.metadata
import os
import platform
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import fedtrain

RESULTS = Path(__file__).parent / "results"
"""Git ignores this folder; the published figures are in docs/benchmarks/."""

Row = tuple[str, str, str]
"""A row of a table: (quantity, target, measured value)."""


def machine() -> str:
    """The machine's processor, memory, kernel, Python and current load."""
    with open("/proc/cpuinfo") as file:
        model = next((x.split(":")[1].strip() for x in file if x.startswith("model name")), "?")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    load = ", ".join(f"{value:.1f}" for value in os.getloadavg())
    return (
        f"{model}, {os.cpu_count()} cores, {memory:.0f} GiB, Linux {platform.release()}, "
        f"Python {platform.python_version()}; load average at the start {load}"
    )


@dataclass(frozen=True, slots=True)
class Timing:
    """The wall time of a measured call in seconds, and the share of all processors that other
    programs used meanwhile."""

    seconds: float
    others: float


def timed(act: Callable[[], object], wait: float = 5.0, tries: int = 3) -> Timing:
    """Measure how long the function `act` takes. `timed` first waits up to `wait` seconds for other
    programs to be idle.

    If other programs still use more than a tenth of the processors, `timed` repeats `act`. `timed`
    returns the run during which other programs used the least processor time, since a median would
    include the load of other programs.
    """
    tried = []
    for _ in range(tries):
        wait_for_quiet(wait)
        before, used, began = _processor_times(), time.process_time(), time.perf_counter()
        act()
        seconds, used = time.perf_counter() - began, time.process_time() - used
        spent = [after - first for first, after in zip(before, _processor_times(), strict=True)]
        busy = (sum(spent) - sum(spent[_IDLE])) / os.sysconf("SC_CLK_TCK")
        tried.append(Timing(seconds, max(0.0, busy - used) / (seconds * (os.cpu_count() or 1))))
        if tried[-1].others <= 0.1:
            break
    return min(tried, key=lambda one: one.others)


def wait_for_quiet(most: float) -> None:
    """Wait until nine tenths of the processors are idle, or for `most` seconds."""
    until = time.monotonic() + most
    while time.monotonic() < until:
        before = _processor_times()
        time.sleep(0.2)
        spent = [after - first for first, after in zip(before, _processor_times(), strict=True)]
        if sum(spent[_IDLE]) >= 0.9 * sum(spent):
            return


_IDLE = slice(3, 5)


def _processor_times() -> list[int]:
    """The clock ticks that all processors have spent in each state since boot. The fourth and fifth
    states are idle and iowait (proc_stat(5)).
    """
    with open("/proc/stat") as file:
        return [int(word) for word in file.readline().split()[1:9]]


def versions(packages: Sequence[str]) -> str:
    """The versions of fedtrain and of `packages`."""
    found = []
    for package in packages:
        try:
            found.append(f"{package} {importlib.metadata.version(package)}")
        except importlib.metadata.PackageNotFoundError:
            found.append(f"no {package}")
    return ", ".join([f"fedtrain {fedtrain.__version__}", *found])


def compared(title: str, rows: Sequence[Row]) -> str:
    """A Markdown table that compares measured values with their targets."""
    lines = [f"## {title}", "", "| | target | measured |", "|---|---|---|"]
    return "\n".join([*lines, *(f"| {' | '.join(row)} |" for row in rows)])


def format_table(rows: Sequence[Sequence[str]]) -> str:
    """A Markdown table whose first row is its heading."""
    heading, *others = (f"| {' | '.join(row)} |" for row in rows)
    return "\n".join([heading, "|---" * len(rows[0]) + "|", *others])


def write(name: str, paragraphs: Sequence[str]) -> None:
    """Write the results' page to benchmarks/results/ and to standard output."""
    text = "\n\n".join(paragraphs) + "\n"
    RESULTS.mkdir(exist_ok=True)
    (RESULTS / name).write_text(text)
    print(text)
