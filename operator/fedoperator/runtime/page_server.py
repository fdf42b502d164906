"""Runs `fedtrain ui` beside a run or an agent, for their flag --ui."""

import contextlib
import os
import subprocess
import sys
import threading
from collections.abc import Iterator

from fedoperator.common.errors import UsageError
from fedoperator.runtime import processes
from fedoperator.runtime.run_directory import RunDir

_GRACE = 20.0  # the server first lets open pages fetch the end


@contextlib.contextmanager
def serve(folder: RunDir) -> Iterator[str]:
    """Serve the folder's page while the block runs. Yields a line with the link, which must stay
    out of log files, because it lets anybody act for the user. Raises UsageError."""
    with subprocess.Popen(
        [sys.executable, "-P", "-m", "fedoperator.cli", "ui", "--attached", f"--out={folder.root}"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        preexec_fn=processes.terminate_with_parent(os.getpid()),
    ) as server:
        assert server.stdout is not None
        answers = threading.Thread(target=_forward, args=(server.stdout,), daemon=True)
        try:
            link = next((line.strip() for line in server.stdout if "://" in line), None)
            if link is None:
                raise UsageError("--ui: the page's server has not started")
            answers.start()
            yield f"your page is at {link} (keep this link private)"
        finally:
            server.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                server.wait(_GRACE)
            server.kill()
            if answers.is_alive():
                answers.join(_GRACE)


def _forward(lines: Iterator[str]) -> None:
    for line in filter(str.strip, lines):
        print(line, end="", flush=True)
