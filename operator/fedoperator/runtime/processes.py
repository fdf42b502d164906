"""Starts and ends processes as a kubelet would: a process ends with all its descendants.

Each process has a mark, an environment variable that its child processes inherit. After a
SIGKILL of `fedtrain run`, the next `fedtrain run` finds the remaining processes by their mark, in
any session and under any parent. Unlike a pid, a mark never belongs to an unrelated process.
Without /proc (macOS), `fedtrain run` can only signal the processes that it started itself.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedtrain.contract import MARKER_ENV

_PR_SET_PDEATHSIG = 1  # <linux/prctl.h>
_LIBC = ctypes.CDLL(None) if sys.platform == "linux" else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """A process to start, with its working directory and log file."""

    arguments: Sequence[str]
    environment: dict[str, str]
    folder: Path
    log: Path


def start(command: Command, marker: str, pass_fds: Sequence[int] = ()) -> subprocess.Popen[bytes]:
    """Start the process in a new session. Raises OSError.

    Call this from the main thread only, because the parent-death signal fires when the *thread*
    that forked exits. The code between fork and exec takes no lock that another thread may hold.
    """
    with command.log.open("ab") as log:
        return subprocess.Popen(
            command.arguments,
            env={**command.environment, MARKER_ENV: marker},
            cwd=command.folder,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            pass_fds=pass_fds,
            preexec_fn=terminate_with_parent(os.getpid()),
        )


def terminate_with_parent(parent: int) -> Callable[[], None] | None:
    """On Linux, have the child get SIGTERM when we die; `fedtrain.launch` forwards it."""
    libc = _LIBC
    if libc is None:
        return None

    def ask() -> None:
        libc.prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)

    return ask


def find_marked(marker: str) -> list[int]:
    """Pids of all processes, except this one, whose mark is `marker` or begins with `mark/`."""
    wanted = f"{MARKER_ENV}={marker}".encode()
    found = []
    # A pattern with a slash would stat each file, which raises if its process has just exited.
    for path in (pid / "environ" for pid in Path("/proc").glob("[0-9]*")):
        with contextlib.suppress(OSError):
            for variable in path.read_bytes().split(b"\0"):
                is_marked = variable == wanted or variable.startswith(wanted + b"/")
                if is_marked and not _sees_other_folder(path.parent, Path(marker).absolute()):
                    found.append(int(path.parent.name))
    return [pid for pid in found if pid != os.getpid()]


def _sees_other_folder(process: Path, marker: Path) -> bool:
    """Whether the process is in a container that has mounted another folder at the mark's path."""
    folder = next(path for path in (marker, *marker.parents) if os.path.exists(path))
    try:
        return not folder.samefile(process / "root" / folder.relative_to("/"))
    except OSError:
        return False  # another site would have a folder there


def kill(marker: str) -> None:
    """SIGKILL the marked processes, and wait up to five seconds until they are gone."""
    until = time.monotonic() + 5.0
    while (pids := find_marked(marker)) and time.monotonic() < until:
        for pid in pids:
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.02)
