"""Runs an app with a SuperLink and `flwr run`, on SuperNodes or in Flower's simulation."""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmarks.federations import environments, watching
from benchmarks.federations.tasks import Marks, Measured, Task, measured
from fedoperator.runtime.local_commands import free_port

HERE = Path(__file__).parent / "flower_app"
PROJECT = """
[project]
name = "bench"
version = "1.0.0"
description = "A task of fedtrain's benchmarks"
license = "Apache-2.0"
dependencies = ["flwr=={version}"]

[tool.flwr.app]
publisher = "fedtrain"

[tool.flwr.app.components]
serverapp = "server_app:app"
clientapp = "client_app:app"

[tool.flwr.app.config]
invited = {invited}
rounds = {rounds}
"""
CONFIG = """
[superlink]
default = "bench"

[superlink.bench]
address = "127.0.0.1:{port}"
insecure = true
"""


class SuperLink:
    """Starts a SuperLink, which ends with the `Watch` around it.

    With `simulated_nodes`, this thread first leaves the network for good, because the simulation
    runs on Ray, which queries the metadata services of cloud providers.
    """

    def __init__(
        self, folder: Path, environment: Mapping[str, str], *, simulated_nodes: int = 0
    ) -> None:
        self._folder, self._port = folder, free_port()
        self._tools, self._log = environments.peers().parent, folder / "superlink.log"
        home = folder / "home"
        home.mkdir()
        (home / "config.toml").write_text(CONFIG.format(port=self._port))
        self._environment = {
            **environment,
            "FLWR_HOME": str(home),
            "FLWR_TELEMETRY_ENABLED": "0",
            "FLWR_DISABLE_UPDATE_CHECK": "1",
            "PATH": os.pathsep.join([str(self._tools), os.environ["PATH"]]),
        }
        self._run_options = []
        options = ["--disable-runtime-dependency-installation", "--port", str(self._port)]
        if simulated_nodes:
            environments.leave_network()
            options.append("--simulation")
            self._environment |= {
                "RAY_USAGE_STATS_ENABLED": "0",
                "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # makes Ray use the loopback address
                "RAY_TMPDIR": os.environ.get("TMPDIR", "/tmp"),  # a socket's path must be short
            }
            nodes = f"num-supernodes={simulated_nodes} client-resources-num-cpus=1"
            self._run_options.append(f"--federation-config={nodes}")
        self._start("flower-superlink", options, "superlink")
        watching.until(lambda: environments.listens(self._port), 60, "the start of a SuperLink")

    def _start(self, program: str, options: Sequence[str], name: str) -> None:
        command = [str(self._tools / program), "--insecure", *options]
        watching.start(command, self._folder, self._environment, name)

    def connect_nodes(self, count: int) -> None:
        for part in range(count):
            options = ["--superlink", f"127.0.0.1:{self._port}", "--port", str(free_port())]
            options += ["--node-config", f"partition-id={part}"]
            self._start("flower-supernode", options, f"supernode-{part}")
        watching.until(
            lambda: self._log.read_text().count("Activated node") == count,
            60,
            "the start of Flower's SuperNodes",
        )

    def submit(self, source: Path, *, invited: int, rounds: int) -> float:
        """Start the app in `source` with `flwr run`; return the time of that command."""
        app = self._folder / "app"
        shutil.copytree(source, app)
        version = environments.version("flwr")
        project = PROJECT.format(version=version, invited=invited, rounds=rounds)
        (app / "pyproject.toml").write_text(project)
        began = time.time()
        subprocess.run(
            [self._tools / "flwr", "run", app, "bench", *self._run_options],
            cwd=self._folder,
            env=self._environment,
            check=True,
            timeout=300,
            stdout=subprocess.DEVNULL,
        )
        return began

    def await_result(self, limit: float) -> dict[str, Any]:
        """What the ServerApp writes when it has saved the model. Raises TooLong."""
        result = self._folder / "result.json"
        watching.until(result.exists, limit, f"Flower (see {self._log})")
        return dict(json.loads(result.read_text()))


def run(task: Task, folder: Path) -> Measured:
    """Run a benchmark task in Flower; `total` is the seconds from `flwr run` to the saved model.
    Flower's SuperNodes have connected before `flwr run` starts.
    """
    environment = environments.clean(folder, task)
    with watching.Watch() as watch:
        link = SuperLink(folder, environment)
        link.connect_nodes(task.participants)
        began = link.submit(HERE, invited=task.invited, rounds=task.rounds)
        found = link.await_result(task.limit)
    marks = Marks.of_stamps(folder / "stamps")
    return measured(
        "Flower",
        task,
        marks,
        total=found["finished"] - began,
        peak=watch.peak,
        processor=watch.processor,
        accuracy=found["accuracy"],
    )
