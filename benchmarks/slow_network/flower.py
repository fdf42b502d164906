"""Runs a trial with Flower's deployment engine: a SuperLink, and a SuperNode at each site."""

import shutil
import time

from benchmarks.federations import environments, flower
from benchmarks.slow_network.network import COORDINATOR
from benchmarks.slow_network.trial import SITES, Timeline, Trial

PORT = 8000


def run(trial: Trial) -> Timeline:
    python, coordinator = environments.peers(), trial.network.coordinator
    app, home = trial.folder / "app", trial.folder / "home"
    app.mkdir()
    home.mkdir()
    for role in ("server", "client"):
        shutil.copy(trial.folder / f"flower_{role}.py", app / f"{role}_app.py")
    version = environments.version("flwr")
    project = flower.PROJECT.format(version=version, invited=SITES, rounds=trial.rounds)
    (app / "pyproject.toml").write_text(project)
    (home / "config.toml").write_text(flower.CONFIG.format(port=PORT))
    environment = trial.environment(python) | {
        "PYTHONPATH": str(trial.folder),
        "FLWR_HOME": str(home),
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
    }
    link = ["flower-superlink", "--insecure", "--disable-runtime-dependency-installation"]
    trial.start("superlink", coordinator, [*link, "--host=0.0.0.0", f"--port={PORT}"], environment)
    trial.wait("the SuperLink", lambda: coordinator.listens(PORT))
    for index, host in enumerate(trial.network.sites):
        node = ["flower-supernode", "--insecure", f"--superlink={COORDINATOR}:{PORT}"]
        own = {"BENCH_SITE": str(index), "FLWR_HOME": str(trial.folder / f"site-{index}")}
        trial.start(f"site-{index}", host, node, environment | own)
    trial.wait(
        "the SuperNodes", lambda: trial.read_log("superlink").count("Activated node") == SITES
    )
    submitted = time.time()
    trial.start("run", coordinator, ["flwr", "run", app, "bench"], environment, stays=False)
    trial.wait_for_last_round()
    return Timeline(submitted)
