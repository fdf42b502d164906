"""Finds a rank that makes no progress, names it, and ends the command instead of waiting.

The launcher watches each rank's heartbeat from its first `rnd.step` or `rnd.alive` to its
`rnd.submit`, and asks all ranks for their stacks if one takes no step for `trainer.hangTimeout`.
Ranks train in lockstep, so they all stop when one hangs. The hung one has taken fewer steps than
the others, does not answer, or is outside the collective in which the others wait.
"""

import re
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from fedtrain.contract import Exit
from fedtrain.log import log
from fedtrain.supervisor import heartbeat
from fedtrain.supervisor.heartbeat import Beat
from fedtrain.supervisor.outcome import Verdict

OTHER_NODE_SECONDS = 15.0
"""Extra seconds that a node waits for another node to report the hung rank."""

_FRAME = re.compile(r'^  File "([^"]+)", line (\d+) in (.+)$', re.MULTILINE)
_LIBRARY = re.compile(r"/(site|dist)-packages/|/lib/python3")
_WAITING = re.compile(
    r"/torch/(distributed|autograd|nn/parallel)/|/torch/_tensor\.py"
    r"|/fedtrain/distributed/collective\.py"
)


class HangWatchdog:
    """A thread that watches the ranks of one node; a context manager.

    If a rank hangs, it sets `verdict` and calls `kill` to end the command.
    """

    def __init__(
        self, prefix: Path | None, timeout: float | None, nodes: int, kill: Callable[[], None]
    ) -> None:
        self.verdict: Verdict | None = None
        self._prefix = prefix
        self._timeout = timeout
        self._nodes = nodes
        self._kill = kill
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)

    def __enter__(self) -> HangWatchdog:
        if self._timeout is not None and self._prefix is not None:
            self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        if self._thread.ident is not None:
            self._thread.join(timeout=5.0)

    def _watch(self) -> None:
        assert self._prefix is not None
        assert self._timeout is not None
        while not self._stopped.wait(min(1.0, self._timeout / 4)):
            now = time.monotonic()
            beats = find_stalled(heartbeat.read_beats(self._prefix), now, self._timeout)
            if not beats:
                continue
            stacks = heartbeat.request_stacks(self._prefix, beats)
            rank = find_hung_rank(beats, stacks)
            longest = now - min(beat.at for beat in beats.values())
            if rank is None and self._nodes > 1 and longest < self._timeout + OTHER_NODE_SECONDS:
                continue
            for one, text in stacks.items():
                log(f"rank {one} is at\n{text}")
            message = describe_hang(rank, beats, stacks, now)
            self.verdict = Verdict.failure(Exit.TRY_AGAIN, "RankHung", message)
            self._kill()
            return


def find_stalled(beats: Mapping[int, Beat], now: float, timeout: float) -> dict[int, Beat]:
    """The watched ranks that make no progress, once one of them has been silent for the timeout.

    Ranks in lock step stop within a step of each other, so the other ranks count as hung after half
    the timeout.
    """
    watched = {rank: beat for rank, beat in beats.items() if beat.watched}
    if not any(now - beat.at >= timeout for beat in watched.values()):
        return {}
    return {rank: beat for rank, beat in watched.items() if now - beat.at >= timeout / 2}


def find_hung_rank(beats: Mapping[int, Beat], stacks: Mapping[int, str]) -> int | None:
    """The rank that the other ranks wait for, or None if all wait for a rank on another node."""
    silent = [rank for rank in beats if not stacks[rank]]
    if silent:
        return silent[0]
    last = max(beat.steps for beat in beats.values())
    behind = [rank for rank, beat in beats.items() if beat.steps < last]
    running = [rank for rank in beats if not is_in_collective(stacks[rank], beats[rank].main)]
    candidates = [rank for rank in behind if rank in running] or behind or running
    return min(candidates, key=lambda rank: beats[rank].at) if candidates else None


def is_in_collective(stack: str, main: int) -> bool:
    """Whether the main thread is in a collective, or in a backward pass with collectives."""
    frames = _parse_frames(stack, main)
    return bool(frames) and bool(_WAITING.search(frames[0][0]))


def describe_hang(
    rank: int | None, beats: Mapping[int, Beat], stacks: Mapping[int, str], now: float
) -> str:
    if rank is None:
        longest = max(now - beat.at for beat in beats.values())
        ranks = f"rank {', '.join(map(str, beats))}"
        return f"{ranks}: no progress for {longest:.0f} s; all are waiting in a collective"
    beat, frames = beats[rank], _parse_frames(stacks[rank], beats[rank].main)
    where = (
        f"it is at {_describe_frames(frames)}"
        if frames
        else f"it does not answer ({_read_process_state(beat.pid)})"
    )
    since = f"for {now - beat.at:.0f} s, since step {beat.steps}"
    others = ", ".join(str(other) for other in beats if other != rank)
    waiting = f"; waiting for it: rank {others}" if others else ""
    return f"rank {rank} has made no progress {since}: {where}{waiting}"


def _parse_frames(stack: str, main: int) -> list[tuple[str, str, str]]:
    """(file, line, function) of each frame of the main thread, the innermost first."""
    for part in re.split(r"\n(?=(?:Current thread|Thread) 0x)", stack):
        named = re.match(r"(?:Current thread|Thread) 0x([0-9a-f]+)", part)
        if named and int(named[1], 16) == main:
            return _FRAME.findall(part)
    return []


def _describe_frames(frames: Sequence[tuple[str, str, str]]) -> str:
    """The innermost frame of a stack, and the innermost frame outside of libraries."""
    own = [frame for frame in frames if not _LIBRARY.search(frame[0])]
    places = dict.fromkeys([frames[0], *own[:1]])
    return ", called from ".join(
        f"{Path(file).name}:{line} ({name})" for file, line, name in places
    )


def _read_process_state(pid: int) -> str:
    """The process state in the kernel's words, such as "state T (stopped)"."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except OSError:
        return "its process is gone" if sys.platform == "linux" else "its state is unknown"
    return "state " + next(line.split(maxsplit=1)[1] for line in lines if line.startswith("State:"))
