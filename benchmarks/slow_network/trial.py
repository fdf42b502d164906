"""One run of one system: its folder, network, environment and processes."""

import contextlib
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.federations import watching
from benchmarks.slow_network import figures, network
from fedoperator.runtime.local_commands import inherited_env

SITES = 2
SCRIPTS = Path(__file__).parent / "scripts"


class Failed(Exception):
    """A process of the measured system has ended too early."""


@dataclass(frozen=True, slots=True)
class Timeline:
    """What a system's driver knows: when the training was submitted, and how many seconds the
    aggregation of each round took, if the system says so."""

    submitted: float
    aggregations: Sequence[float] = ()


@dataclass(slots=True, kw_only=True)
class Trial:
    """A training of `rounds` rounds, which is over once all sites have begun the last one."""

    folder: Path
    network: network.Network
    weights: int
    rounds: int
    deadline: float
    _processes: dict[str, tuple["subprocess.Popen[bytes]", bool]] = field(default_factory=dict)

    def environment(self, python: Path) -> dict[str, str]:
        """The variables for a system that is installed for `python`."""
        variables = {
            name: value
            for name, value in inherited_env().items()
            if not name.lower().endswith("_proxy") and name != "PYTHONDONTWRITEBYTECODE"
        }
        return variables | {
            "PATH": os.pathsep.join([str(python.parent), variables["PATH"]]),
            "HOME": str(self.folder),
            "TMPDIR": str(self.folder),
            "OMP_NUM_THREADS": "1",
            "BENCH_FOLDER": str(self.folder),
            "BENCH_WEIGHTS": str(self.weights),
        }

    def start(
        self,
        name: str,
        host: network.Host,
        command: Sequence[object],
        environment: Mapping[str, str],
        *,
        stays: bool = True,
    ) -> "subprocess.Popen[bytes]":
        """Start a process that writes to `name`.log; it may end early only if not `stays`."""
        process = watching.start(host.wrap(command), self.folder, environment, name)
        self._processes[name] = process, stays
        return process

    def read_log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def wait(self, what: str, holds: Callable[[], bool]) -> None:
        """Wait until `holds` returns True. Raises Failed, and TooLong at the deadline."""
        while not holds():
            for name, (process, stays) in self._processes.items():
                code = process.poll()
                if code is not None and (code or stays) and not holds():
                    raise Failed(f"{name} ended with exit code {code}")
            if time.monotonic() > self.deadline:
                raise watching.TooLong(f"ran out of time while waiting for {what}")
            time.sleep(0.1)

    def wait_for_last_round(self) -> None:
        self.wait(
            f"round {self.rounds}",
            lambda: all(len(stamps) >= self.rounds for stamps in self.read_stamps()),
        )

    def read_stamps(self) -> list[list[figures.Stamp]]:
        return [
            figures.parse_stamps((self.folder / f"stamps-{site}.txt").read_text())[: self.rounds]
            for site in range(SITES)
        ]


@contextlib.contextmanager
def prepare(folder: Path, line: network.Line, weights: int, rounds: int) -> Iterator[Trial]:
    """A trial in the empty `folder`. All its processes are killed at the end of the block."""
    shutil.copytree(SCRIPTS, folder, dirs_exist_ok=True)
    for site in range(SITES):
        (folder / f"stamps-{site}.txt").touch()
    plain_round = 2 * 32 * weights / line.bits_per_second
    deadline = time.monotonic() + 120 + rounds * (10 + 1.5 * plain_round)
    watching.adopt_orphans()
    with network.connect(folder, line, SITES) as made:
        try:
            yield Trial(
                folder=folder, network=made, weights=weights, rounds=rounds, deadline=deadline
            )
        finally:
            watching.end(grace=1.0)
