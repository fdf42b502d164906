"""Runs `fedtrain track` alongside `fedtrain run` if spec.tracking is set. It only reads the run
directory and no round waits for it, so it cannot disturb the run."""

import subprocess
import sys
import time
from collections.abc import Callable

from fedoperator.api.training import Training
from fedoperator.local.console import Console
from fedoperator.runtime import local_commands, processes
from fedoperator.runtime.log_tail import LogTail
from fedoperator.runtime.run_directory import RunDir
from fedoperator.tracking import WARNING_PREFIX

_FLUSH_TIMEOUT = 30.0
"""Maximum seconds that the tracker has to send the last rounds after the training is over."""


class TrackerProcess:
    """Starts the tracker with the run if spec.tracking is set, and prints the tracker's lines."""

    def __init__(self, folder: RunDir, training: Training, console: Console) -> None:
        self._folder = folder
        log = folder.logs / "tracking.log"
        self._lines = LogTail(log)
        self._console = console
        self._process: subprocess.Popen[bytes] | None = None
        if training.spec.tracking is None or training.status.terminal:
            return
        command = [
            sys.executable,
            "-P",
            "-m",
            "fedoperator.cli",
            "track",
            str(folder.root),
            "--follow",
        ]
        try:
            self._process = processes.start(
                processes.Command(
                    arguments=command,
                    environment=local_commands.inherited_env(),
                    folder=folder.root,
                    log=log,
                ),
                str(folder.root / "tracking"),
            )
        except OSError as error:
            console.warn(f"{WARNING_PREFIX}cannot start the tracker: {error.strerror}")

    def forward_output(self) -> None:
        """Print the lines that the tracker has written since the last call of `forward_output`."""
        if self._process is None:
            return
        for line in self._lines.read_new_lines():
            if line.startswith(WARNING_PREFIX):
                self._console.warn(line)
            else:
                self._console.info(line)

    def stop(self, should_kill: Callable[[], bool]) -> None:
        """Stop the tracker, giving it time to finish if the training has ended and `should_kill` is
        false. Even after SIGTERM, it sends new rounds one last time."""
        if self._process is None:
            return
        training = self._folder.read_training()
        over = training is not None and training.status.terminal
        until = time.monotonic() + (_FLUSH_TIMEOUT if over else 0.0)
        while self._process.poll() is None and time.monotonic() < until and not should_kill():
            time.sleep(0.05)
        if self._process.poll() is None:
            self._process.terminate()
            try:
                self._process.wait(timeout=5.0)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()
        self.forward_output()
