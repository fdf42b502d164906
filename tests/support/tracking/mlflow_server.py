"""Starts a real MLflow server, sends a run to it, and reads back what it stored."""

import contextlib
import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from devcluster.ports import free_ports
from tests.support.local.federation import PATHS

STARTS = 150
"""Time limit in seconds for the start of the MLflow server.

On a shared machine, the server needs ten seconds for imports, and then makes its tables.
"""


@contextlib.contextmanager
def mlflow_server(folder: Path, host: str = "127.0.0.1") -> Iterator[str]:
    """Run `mlflow server` with a database of its own; yield its address."""
    (port,) = free_ports(1)
    address = f"http://{host}:{port}"
    command = [sys.executable, "-m", "mlflow", "server", "--host", host, "--workers", "1"]
    command += ["--port", str(port), "--backend-store-uri", f"sqlite:///{folder}/mlflow.db"]
    command += ["--allowed-hosts", f"{host}:{port}"]
    environment = {
        "MLFLOW_DISABLE_TELEMETRY": "true",
        "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false",
    }
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(
            command,
            env=os.environ | environment,
            cwd=folder,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    try:
        until = time.monotonic() + STARTS
        while not _answers(address):
            assert process.poll() is None, (folder / "log").read_text()[-2000:]
            assert time.monotonic() < until, (folder / "log").read_text()[-2000:]
            time.sleep(0.2)
        yield address
    finally:
        # End the MLflow server and its worker, which share a session.
        os.killpg(process.pid, signal.SIGKILL)
        process.wait(timeout=30)


def _answers(address: str) -> bool:
    with contextlib.suppress(OSError), urllib.request.urlopen(f"{address}/health", timeout=5) as ok:
        return bool(ok.status == 200)
    return False


def track(*words: str | Path, **environment: str) -> subprocess.Popen[str]:
    """Start `fedtrain track` in a process."""
    return subprocess.Popen(
        [sys.executable, "-m", "fedoperator.cli", "track", *map(str, words)],
        env=os.environ | {"PYTHONPATH": PATHS} | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def steps(client: Any, run: str, name: str) -> list[tuple[int, float]]:
    """(step, value) of all values of metric `name` on the server, in the order of their arrival."""
    return [(metric.step, metric.value) for metric in client.get_metric_history(run, name)]


def runs(client: Any, experiment: str) -> list[Any]:
    found = client.get_experiment_by_name(experiment)
    return [] if found is None else list(client.search_runs([found.experiment_id]))
