"""The process that runs a notebook's local training, with the exit codes of `fedtrain run`.

A run handles signals and forks, which is only safe without other threads, and a notebook has
several. The options arrive as one line of JSON on stdin. The notebook keeps that pipe open, and its
closing acts as SIGTERM; a process forked from the notebook therefore keeps the run alive.
"""

import fcntl
import json
import os
import select
import signal
import sys
from pathlib import Path
from types import FrameType

from fedoperator.api import base
from fedoperator.common.errors import UsageError
from fedoperator.local import runner


def main() -> int:
    options = json.loads(sys.stdin.readline())
    _terminate_on_eof(sys.stdin.fileno())
    try:
        return runner.run(
            runner.RunOptions(
                document=options["document"],
                scripts=Path(options["scripts"]),
                out=Path(options["out"]),
                jobs=options["jobs"],
                quiet=True,
                claims={name: Path(path) for name, path in options["claims"].items()},
                give_up_after=base.parse_duration(options["give_up_after"]),
            )
        )
    except UsageError as error:
        print(error, file=sys.stderr)
        return 1


def _terminate_on_eof(fd: int) -> None:
    """Turn the closing of the pipe into SIGTERM, by way of SIGIO because we cannot use a thread."""
    signal.signal(signal.SIGIO, _terminate)
    fcntl.fcntl(fd, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(fd, fcntl.F_SETFL, fcntl.fcntl(fd, fcntl.F_GETFL) | os.O_ASYNC)
    if select.select([fd], [], [], 0)[0]:  # the pipe closed before SIGIO was set up
        _terminate(signal.SIGIO, None)


def _terminate(number: int, frame: FrameType | None) -> None:
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    sys.exit(main())
