"""Tells `fedtrain.launch`, through files in a shared folder, that a rank makes progress.

The shared folder is the folder of the path in FEDTRAIN_OUTCOME:

    heart.<rank> holds the rank's last heartbeat, which the rank overwrites at each step.
    stacks.<rank> holds the rank's thread stacks, after the launcher has sent `STACK_SIGNAL`.

A heartbeat is a write to mapped memory, which takes about a microsecond.
"""

import contextlib
import faulthandler
import mmap
import os
import signal
import struct
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

from fedtrain.contract import OUTCOME_ENV

STACK_SIGNAL = signal.SIGRTMIN + 5 if hasattr(signal, "SIGRTMIN") else signal.SIGUSR2
"""Signal that asks a rank for its stacks, with a number that scripts do not use. macOS has no
real-time signals."""

_LAYOUT = struct.Struct("=qQqqqd")


@dataclass(frozen=True, slots=True, kw_only=True)
class Beat:
    """One heartbeat of a rank. main: identifier of the rank's main thread.

    at: time of the heartbeat, in seconds of the monotonic clock. watched: whether the rank counts
    as hung if its heartbeat stops. saves: whether the rank saves on SIGTERM and then ends by
    itself.
    """

    pid: int
    main: int
    steps: int = 0
    watched: bool = False
    saves: bool = False
    at: float = 0.0


class Heartbeat:
    """The heartbeat of this process. Without `fedtrain.launch`, nobody reads the heartbeat."""

    def __init__(self, rank: int) -> None:
        self._memory: mmap.mmap | bytearray = bytearray(_LAYOUT.size)
        self._stacks: IO[Any] | None = None
        self._pid, self._main = os.getpid(), threading.main_thread().ident or 0
        prefix = os.environ.get(OUTCOME_ENV)
        if prefix is None:
            return
        folder = Path(prefix).parent
        with contextlib.suppress(OSError):  # without a writable /tmp this rank cannot be watched
            unfinished = folder / f".heart.{rank}"
            unfinished.write_bytes(bytes(_LAYOUT.size))
            with open(unfinished, "r+b") as file:
                self._memory = mmap.mmap(file.fileno(), _LAYOUT.size)
            self.beat(0, watched=False, saves=False)
            unfinished.rename(folder / f"heart.{rank}")
            self._stacks = open(folder / f"stacks.{rank}", "ab", buffering=0)  # noqa: SIM115
            faulthandler.register(STACK_SIGNAL, file=self._stacks, all_threads=True)

    def beat(self, steps: int, *, watched: bool, saves: bool) -> None:
        now = time.monotonic()
        numbers = self._pid, self._main, steps, watched, saves, now
        _LAYOUT.pack_into(self._memory, 0, *numbers)


def read_beats(prefix: Path) -> dict[int, Beat]:
    """Read the last heartbeat of each rank on this node, by rank."""
    found = {}
    for path in prefix.parent.glob("heart.*"):
        with contextlib.suppress(OSError, ValueError, struct.error):
            pid, main, steps, watched, saves, at = _LAYOUT.unpack(path.read_bytes())
            found[int(path.suffix[1:])] = Beat(
                pid=pid, main=main, steps=steps, watched=bool(watched), saves=bool(saves), at=at
            )
    return dict(sorted(found.items()))


def request_stacks(prefix: Path, beats: dict[int, Beat], seconds: float = 2.0) -> dict[int, str]:
    """Ask each rank for its threads' stacks, as faulthandler prints them; "" without an answer."""
    paths = {rank: prefix.parent / f"stacks.{rank}" for rank in beats}
    for rank, beat in beats.items():
        with contextlib.suppress(OSError):
            os.truncate(paths[rank], 0)
            os.kill(beat.pid, STACK_SIGNAL)
    until = time.monotonic() + seconds
    before: dict[int, str] = {}
    while True:
        texts = {rank: _read_text(path) for rank, path in paths.items()}
        if (all(texts.values()) and texts == before) or time.monotonic() >= until:
            return texts
        before = texts
        time.sleep(0.1)


def _read_text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
