"""Times a round with shared noise on the development cluster: with resident participants only, with
one of them at a site that keeps its pods, and with that site starting new pods for each task.

    python -m devcluster up
    python -m benchmarks.warm_site      # needs the Debian package nginx-light

The site has a namespace and a Helm release of its own, and reaches the gateway through nginx, which
ends TLS. Its participant is also a key holder. The model is so small that a round is nearly all
overhead, which is the worst case for the ratio.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any

from benchmarks import page, programs
from benchmarks.harness.nginx import nginx
from devcluster import binaries, cluster, report, settings, shell, stack
from fedoperator.api import API_VERSION
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster

HOME, SITE = "fedtrain-warm", "fedtrain-warm-site"
"""The namespaces of the coordinator and of the site."""

NAMES = ("north", "south", "west")
WARM_UP = 2
"""Rounds that do not count, because pods start during them."""

SCRIPT = """
import torch
from torch import nn
from fedtrain import rounds

torch.manual_seed(0)
model = nn.Linear(384, 12)
people = torch.utils.data.TensorDataset(torch.randn(300, 384), torch.randint(12, (300,)))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
loss = lambda model, record: nn.functional.cross_entropy(model(record[0]), record[1])
for rnd in rounds(model, optimizer=optimizer):
    rnd.train_privately(model, optimizer, people, loss=loss, patients=None)
    rnd.submit(samples=len(people))
"""
"""A linear head on 384 features with 300 people, as `freezeBase` trains it on MiniLM."""


def _helm(verb: str, namespace: str, *values: str) -> str:
    where = (f"--kubeconfig={cluster.kubeconfig()}", f"--namespace={namespace}")
    shared = ("--wait", "--take-ownership", "--force-conflicts")
    command = (binaries.built("helm"), verb, "fedtrain", stack.CHART, *where, *shared, *values)
    return shell.run(*command, seconds=400)


def _fedtrain(namespace: str, *words: str) -> None:
    where = (f"--kubeconfig={cluster.kubeconfig()}", f"--namespace={namespace}")
    shell.run(sys.executable, "-m", "fedoperator.cli", *words, *where, stdin="y\n", seconds=300)


def _create(kind: str, name: str, namespace: str, **fields: Any) -> None:
    metadata = {"name": name, "namespace": namespace}
    stack.apply({"apiVersion": "v1", "kind": kind, "metadata": metadata, **fields})


def _create_claim(name: str, namespace: str) -> None:
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Mi"}}}
    _create("PersistentVolumeClaim", name, namespace, spec=spec)


def _wait(what: str, holds: Callable[[], object]) -> None:
    limit = time.monotonic() + 1800
    while not holds():
        if time.monotonic() > limit:
            raise report.DevclusterError(f"waited for 30 minutes until {what}")
        time.sleep(2)


def _build_training(name: str, image: str, rounds: int, *, has_site: bool) -> dict[str, Any]:
    """The training, for which this creates each participant's identity and scratch claim."""
    keys = [SecretKey.generate(one) for one in NAMES]
    roster = Roster.from_keys([key.public for key in keys], NAMES[:2], colluders=1)
    participants: list[dict[str, Any]] = []
    for key in keys:
        own, is_at_site = f"{name}-{key.name}", has_site and key.name == NAMES[0]
        texts = {"key": key.line + "\n", "roster.json": roster.to_json()}
        _create("Secret", own, SITE if is_at_site else HOME, stringData=texts)
        _create_claim(own, SITE if is_at_site else HOME)
        here = {"identity": {"secretName": own}, "scratch": {"claimName": own}}
        participants.append({"name": key.name, **({"site": key.name} if is_at_site else here)})
    privacy = {"roster": roster.fingerprint, "keyHolders": NAMES[:2], "noise": "Shared"}
    spec = {
        "rounds": WARM_UP + rounds + 1,
        "pods": "Resident",
        "trainer": {"image": image, "command": ["python", "-c", SCRIPT]},
        "participants": participants,
        "privacy": {**privacy, "budget": {"epsilon": 3, "delta": 1e-5}},
        "strategy": {"name": "FedAdam"},
        "quorum": {"minimum": len(NAMES), "deadline": "1h"},
        "exchange": {"claimName": "fedtrain-sites"},
    }
    metadata = {"name": name, "namespace": HOME}
    return {
        "apiVersion": API_VERSION,
        "kind": "FederatedTraining",
        "metadata": metadata,
        "spec": spec,
    }


def _consent(name: str) -> None:
    """Allow the training, with a ledger that starts as empty as those of the other participants."""
    consent, own = f"{name}.{NAMES[0]}", f"{name}-{NAMES[0]}"

    def is_asked() -> bool:
        found = stack.get("federatedconsents", "-n", SITE)["items"]
        return any(one["metadata"]["name"] == consent and "status" in one for one in found)

    _wait("the site is asked", is_asked)
    folder = f"--folder=/site/ledgers/{name}"
    limit = ("python", "-m", "fedoperator.cli", "privacy", "limit", "100", folder)
    stack.kubectl("exec", "deploy/fedtrain-agent", "-n", SITE, "--", *limit)
    given = ("--data=data", f"--identity={own}", f"--scratch={own}", f"--ledger={name}")
    _fedtrain(SITE, "consent", consent, *given)


def time_round(name: str, image: str, rounds: int, *, has_site: bool) -> tuple[float, float]:
    """The mean seconds from the start of a round to that of the next, and the load at the end."""

    def has_succeeded() -> bool:
        status = stack.training(name, namespace=HOME).get("status", {})
        if status.get("phase") == "Failed":
            raise report.DevclusterError(f"the training {name} has failed: {status}")
        return bool(status.get("phase") == "Succeeded")

    print(f"{name} ...", file=sys.stderr, flush=True)
    stack.apply(_build_training(name, image, rounds, has_site=has_site))
    if has_site:
        _consent(name)
    _wait(f"{name} has succeeded", has_succeeded)
    first, last = (
        datetime.fromisoformat(stack.record(name, number, namespace=HOME)["status"]["startedAt"])
        for number in (WARM_UP + 1, WARM_UP + 1 + rounds)
    )
    return (last - first).total_seconds() / rounds, os.getloadavg()[0]


def measure(rounds: int, cold_rounds: int, folder: Path) -> list[page.Row]:
    controller, image = stack.load_controller(), stack.load_trainer(by_digest=True)
    stack.install(controller, namespace=HOME)
    gateway = "--set=gateway.host=fed.example.org,gateway.exchange.size=1Gi"
    _helm("upgrade", HOME, "--reset-then-reuse-values", gateway)
    service = stack.get("service", "fedtrain-gateway", "-n", HOME)["spec"]["clusterIP"]
    address, (repository, _, tag) = (
        settings.settings().place.host_address,
        controller.rpartition(":"),
    )
    with nginx(folder / "nginx", f"http://{service}", address) as (url, certificate):
        stack.make_namespace(SITE)
        _create_claim("data", SITE)
        notes = _helm(
            *("install", SITE, f"--set-file=site.caFile={certificate}"),
            f"--set=site.name={NAMES[0]},site.gateway={url},site.exchange.size=1Gi",
            f"--set=site.resident=10m,image.repository={repository},image.tag={tag}",
        )
        _fedtrain(HOME, *re.findall("fedtrain (site add .*)", notes)[0].split())
        found = {
            "resident participants only": time_round("resident", image, rounds, has_site=False),
            "a site with resident pods": time_round("warm", image, rounds, has_site=True),
        }
        _helm("upgrade", SITE, "--reset-then-reuse-values", "--set=site.resident=")
        found["a site with new pods"] = time_round("cold", image, cold_rounds, has_site=True)
    base = found["resident participants only"][0]
    return [
        (name, target, f"{seconds:.2f} s, {seconds / base:.2f} times, at load {load:.1f}")
        for (name, (seconds, load)), target in zip(found.items(), ("", "2 times", ""), strict=True)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\n")[0])
    parser.add_argument("--rounds", type=int, default=30, help="rounds that are timed")
    parser.add_argument("--cold-rounds", type=int, default=3, help="the same, with new pods")
    given, began = parser.parse_args(), page.machine()
    programs.require("nginx")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # to remove nginx and the namespaces
    try:
        with tempfile.TemporaryDirectory() as folder:
            rows = measure(given.rounds, given.cold_rounds, Path(folder))
    finally:
        for namespace in (SITE, HOME):
            stack.uninstall(namespace=namespace)
    page.write("warm-site.md", [began, page.compared("Seconds for a round", rows)])


if __name__ == "__main__":
    main()
