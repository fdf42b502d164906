"""Runs a training locally for a notebook, in a `worker` process, and reads its run directory."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import weakref
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Any, Self

from fedoperator.api.base import GlobalModel
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.client.training_reader import LocalSource
from fedoperator.common.errors import UsageError
from fedoperator.common.file_stamps import read_stamp
from fedoperator.notebook.rounds import Round
from fedoperator.notebook.run import Failed, Run, render_gains
from fedoperator.runtime import local_commands, local_figures, processes
from fedoperator.runtime.run_directory import RunDir
from fedoperator.verdicts import gain, model_choice

_POLL_INTERVAL = 0.02
"""Seconds between two checks whether files in the run's folder have changed."""
_MAX_WAIT = 1.0
"""Reread the run at least this often, because coarse mtimes can hide a change."""
_STOP_TIMEOUT = local_commands.SHUTDOWN_SECONDS + 10.0


class LocalRun(Run):
    """A training on this machine, as returned by `FederatedTraining.run`.

    Construct one yourself to read an existing run without starting it.

    Args:
        out: A run directory, written by `FederatedTraining.run` or `fedtrain run --out`.

    Raises:
        Refused: The directory contains no training.
    """

    def __init__(self, out: str | Path) -> None:
        self._folder = RunDir(Path(out).resolve())
        self._process: _WorkerProcess | None = None
        super().__init__(LocalSource(self._folder, str(out), f"run one with out={str(out)!r}"))

    @classmethod
    def start(
        cls,
        document: Mapping[str, Any],
        *,
        out: Path,
        scripts: Path,
        jobs: int | None,
        claims: Mapping[str, Path],
        give_up_after: str,
    ) -> Self:
        """Start a run and wait until it accepts the training. Prefer `FederatedTraining.run`."""
        options = {
            "document": document,
            "out": str(out.resolve()),
            "scripts": str(scripts.resolve()),
            "jobs": jobs,
            "claims": {name: str(path.resolve()) for name, path in claims.items()},
            "give_up_after": give_up_after,
        }
        process = _WorkerProcess(options, out.resolve())
        process.wait_until_started()
        run = cls(out)
        run._process = process
        return run

    def __iter__(self) -> Iterator[Round]:
        """Yield each round as it finishes. Leaving the loop in any way stops the run."""
        try:
            yield from super().__iter__()
        finally:
            self.stop()

    def stop(self) -> None:
        """Stop the run's processes. To resume, call `training.run` with the same `out`."""
        if self._process is not None:
            self._process.stop()

    @property
    def out(self) -> Path:
        """The run directory, which contains status.yaml, rounds/, logs/ and exchange/."""
        return self._folder.root

    def _get_training(self) -> Training:
        # Take the mtimes first, or a change just after the read could be missed.
        self._seen = self._mtimes()
        return super()._get_training()

    def _render_verdicts(self, training: Training) -> str:
        if training.without_output().status.phase != "Succeeded" or not local_figures.has_figures(
            training.spec
        ):
            return super()._render_verdicts(training)
        found = local_figures.read_figures(self.out)
        return render_gains(
            gain.judge_all(found, training.spec),
            *local_figures.explain_missing(training.spec, found),
            *model_choice.list_advice(found, training.spec),
            "No privacy budget protects these scores, so clear them before you share the notebook.",
        )

    def _is_finished(self) -> bool:
        return self._process is None or self._process.has_exited

    def _wait_for_change(self) -> None:
        until = time.monotonic() + _MAX_WAIT
        while self._mtimes() == self._seen and not self._is_finished() and time.monotonic() < until:
            time.sleep(_POLL_INTERVAL)

    def _mtimes(self) -> tuple[int, int]:
        """The mtimes of the run's folders, which change whenever `fedtrain run` replaces a file."""
        root, rounds = os.stat(self._folder.root), os.stat(self._folder.rounds)
        return root.st_mtime_ns, rounds.st_mtime_ns

    def _model_path(self, model: GlobalModel, exchange: str | Path | None) -> Path:
        return Path(exchange or self._folder.exchange) / model.path

    def _raise_if_failed(self, status: TrainingStatus) -> None:
        super()._raise_if_failed(status)
        process = self._process
        if status.terminal or process is None or process.stopped:
            return
        if status.phase in ("Blocked", "Suspended"):
            raise Failed(status.phase, f"{status.reason}: {status.message}; run it again to resume")
        raise Failed(
            "Interrupted", f"{process.read_output() or 'it ended'}; run it again to resume"
        )


class _WorkerProcess:
    """The `fedoperator.notebook.worker` process, which never outlives the notebook."""

    def __init__(self, options: Mapping[str, Any], out: Path) -> None:
        self._training_file = out / "training.yaml"  # every run replaces it when it begins
        self._before = read_stamp(self._training_file)
        # The function `_stop_process` closes the temporary file with the process's output.
        self._output = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        self.stopped = False
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "fedoperator.notebook.worker"],
            stdin=subprocess.PIPE,
            stdout=self._output,
            stderr=self._output,
            text=True,
            start_new_session=True,  # Ctrl-C reaches the run's process only through `_stop_process`
        )
        self._finalize = weakref.finalize(
            self, _stop_process, os.getpid(), self._process, self._output, out
        )
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # the process ended early and printed the reason
            self._process.stdin.write(json.dumps(options) + "\n")
            self._process.stdin.flush()  # the pipe to the run stays open until the notebook ends

    @property
    def has_exited(self) -> bool:
        return self._process.poll() is not None

    def wait_until_started(self) -> None:
        """Wait for a new training.yaml. Raises UsageError with the output if the worker exits."""
        try:
            while read_stamp(self._training_file) == self._before:
                if self.has_exited:
                    output = self.read_output()
                    self._finalize()
                    raise UsageError(
                        output or f"it ended with exit code {self._process.returncode}"
                    )
                time.sleep(_POLL_INTERVAL)
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        """Send SIGTERM, SIGINT on Ctrl-C, and SIGKILL if the worker does not exit in time."""
        self.stopped = self.stopped or not self.has_exited
        self._finalize()

    def read_output(self) -> str:
        """The last 2,000 characters of the process's output; empty once the process was stopped."""
        if self._output.closed:
            return ""
        self._output.seek(0)
        return self._output.read()[-2000:].strip()


def _stop_process(
    owner_pid: int, process: subprocess.Popen[str], output: IO[str], out: Path
) -> None:
    """Stop the worker, also on exit or garbage collection. Does nothing in a forked notebook."""
    if os.getpid() != owner_pid:
        return
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(_STOP_TIMEOUT)
        except KeyboardInterrupt:
            process.send_signal(signal.SIGINT)
            process.wait(_STOP_TIMEOUT)
            raise
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            processes.kill(str(out / "children"))
    assert process.stdin is not None
    with contextlib.suppress(BrokenPipeError):
        process.stdin.close()
    output.close()
