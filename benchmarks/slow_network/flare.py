"""Runs a trial with a provisioned FLARE: a server, and a client at each site, with mutual TLS."""

import json

from benchmarks.federations import environments
from benchmarks.slow_network.network import COORDINATOR
from benchmarks.slow_network.trial import SITES, Timeline, Trial

PORT = 8002
ADMIN = "admin@example.org"
PROJECT = {
    "api_version": 3,
    "name": "bench",
    "description": "The benchmark of slow networks",
    "participants": [
        {
            "name": "server",
            "type": "server",
            "org": "bench",
            "fed_learn_port": PORT,
            "default_host": COORDINATOR,
        },
        *({"name": f"site-{i}", "type": "client", "org": "bench"} for i in range(SITES)),
        {"name": ADMIN, "type": "admin", "org": "bench", "role": "project_admin"},
    ],
    "builders": [
        {"path": "nvflare.lighter.impl.workspace.WorkspaceBuilder"},
        {"path": "nvflare.lighter.impl.static_file.StaticFileBuilder"},
        {"path": "nvflare.lighter.impl.cert.CertBuilder"},
        {"path": "nvflare.lighter.impl.signature.SignatureBuilder"},
    ],
}


def run(trial: Trial, *options: str) -> Timeline:
    """`options` are those of scripts/flare_job.py."""
    python, coordinator = environments.peers(), trial.network.coordinator
    environment = trial.environment(python) | {"PYTHONPATH": str(trial.folder)}
    (trial.folder / "project.yml").write_text(json.dumps(PROJECT))
    command = ["nvflare", "provision", "-p", "project.yml", "-w", "kits"]
    provision = trial.start("provision", coordinator, command, environment, stays=False)
    trial.wait("the startup kits", lambda: provision.poll() == 0)
    kits = trial.folder / "kits" / "bench" / "prod_00"

    # sub_start.sh is what start.sh runs in the background.
    trial.start("server", coordinator, ["bash", kits / "server/startup/sub_start.sh"], environment)
    trial.wait("the server", lambda: coordinator.listens(PORT))
    for index, host in enumerate(trial.network.sites):
        command = ["bash", kits / f"site-{index}/startup/sub_start.sh"]
        trial.start(f"site-{index}", host, command, environment | {"BENCH_SITE": str(index)})
    trial.wait("the clients", lambda: f"Total clients: {SITES}" in trial.read_log("server"))
    command = [python, "flare_job.py", kits / ADMIN, SITES, trial.rounds, *options]
    trial.start("job", coordinator, command, environment, stays=False)
    trial.wait_for_last_round()
    return Timeline(float((trial.folder / "submitted.txt").read_text()))
