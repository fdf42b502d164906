"""`python -m fedoperator.notebook.worker`: run a training on this machine, with options from
standard input.

A local run is a process of its own, because the run handles signals and starts processes. Signals
and new processes need a process without other threads, and a notebook has several threads.

The notebook writes the run's options into this process's standard input, a pipe, as one line of
JSON, and keeps the pipe open. When the notebook ends, the pipe closes, and the run ends as after a
SIGTERM. A process that the notebook forks inherits the pipe and keeps the run alive. The notebook
reads the run's output. The process ends with the same exit codes as `fedtrain run`.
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
    """Send this process a SIGTERM when the notebook's end of the pipe closes.

    The kernel sends this process SIGIO when the pipe closes. No thread can wait for the end of the
    pipe, because `local.processes` can only start processes where no other thread runs.
    """
    signal.signal(signal.SIGIO, _terminate)
    fcntl.fcntl(fd, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(fd, fcntl.F_SETFL, fcntl.fcntl(fd, fcntl.F_GETFL) | os.O_ASYNC)
    if select.select([fd], [], [], 0)[0]:  # the pipe closed before SIGIO was set up
        _terminate(signal.SIGIO, None)


def _terminate(number: int, frame: FrameType | None) -> None:
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    sys.exit(main())
