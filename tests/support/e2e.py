"""Builds trainings and their scripts for the real cluster, and waits for trainings with a time
limit.
"""

import contextlib
import dataclasses
import json
import os
import pathlib
import sys
import time
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Any

from devcluster import binaries, cluster, provisioner, shell, stack
from devcluster.layout import Layout
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.chart.expected import find_commands

NAMESPACE = "-".join(["fedtrain-e2e", *filter(None, [os.environ.get("PYTEST_XDIST_WORKER")])])
"""Each worker of pytest-xdist installs an operator of its own, in a namespace of its own."""

PATIENCE = 480.0
"""Seconds after which a test counts a wait as hanging: two files of tests share the cluster and its
machine.
"""

NAMES = ("north", "south", "west")

SCRIPT = """
import os, sys, time
import numpy as np
from fedtrain import rounds

size, seconds = int(os.environ.get("SIZE", "1000")), float(os.environ.get("SECONDS", "0"))
model = {"w": np.zeros(size, np.float32)}


def evaluate(model):
    return {"mean": float(model["w"].mean()), "samples": 10}


for rnd in rounds(model, evaluate=evaluate):
    time.sleep(seconds)
    generator = np.random.default_rng(rnd.seed)
    model["w"] += generator.standard_normal(size, dtype=np.float32)
    TROUBLE
    rnd.submit(samples=10 + len(rnd.participant), metrics={"loss": 1.0 / rnd.number})
"""
"""A participant's script with a model of numpy arrays: pods start in a second, because nothing
imports torch.
"""

REPORTING_SCRIPT = pathlib.Path(__file__).with_name("reporting_script.py").read_text()

PRIVATE_SCRIPT = """
import torch
from torch import nn
from torch.utils.data import TensorDataset

from fedtrain import rounds


def patients(seed):
    x = torch.randn(200, 4, generator=torch.Generator().manual_seed(seed))
    return TensorDataset(x, (x.sum(1) > 0).long())


def evaluate(model):
    x, y = patients(0).tensors
    return {"accuracy": (model(x).argmax(1) == y).float().mean().item(), "samples": 200}


torch.manual_seed(0)
model = nn.Linear(4, 2)
for rnd in rounds(model, evaluate=evaluate):
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    data = patients(len(rnd.participant))
    net, optimizer, loader = rnd.private(model, optimizer, data, patients=None, batch=50)
    for x, y in loader:
        optimizer.zero_grad()
        nn.functional.cross_entropy(net(x), y).backward()
        optimizer.step()
    rnd.submit(samples=len(data), metrics={"loss": 1.0})
"""


def a_script(trouble: str = "pass") -> str:
    """The participant's script, with the line `trouble` before it submits the update."""
    return SCRIPT.replace("TROUBLE", trouble)


def publish_script(name: str, text: str) -> None:
    """Store the script in a ConfigMap, which the trainer mounts."""
    stack.apply(
        {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": name, "namespace": NAMESPACE},
            "data": {"train.py": text},
        }
    )


def install() -> str:
    """Install the chart and the script `plain`, and return the image for scripts without torch."""
    image = stack.load_numpy()
    stack.install(stack.load_controller(), namespace=NAMESPACE)
    publish_script("plain", a_script())
    return image


@dataclasses.dataclass(frozen=True)
class OwnCluster:
    """A cluster with the chart installed, whose nodes a test may taint, drain and stop."""

    image: str
    nodes: list[str]


@contextlib.contextmanager
def own_cluster(layout: Layout) -> Iterator[OwnCluster]:
    """Create a cluster, which this module, `stack` and `cluster` use while the context lasts."""
    with cluster.temporary(layout):
        yield OwnCluster(install(), cluster.list_nodes())


@contextlib.contextmanager
def tainted(node: str, taint: str) -> Iterator[None]:
    """Give a node a taint, such as `gpu=true:NoSchedule`, while the context lasts."""
    stack.kubectl("taint", "node", node, taint)
    try:
        yield
    finally:
        stack.kubectl("taint", "node", node, f"{taint}-")


@contextlib.contextmanager
def drained(node: str) -> Iterator[None]:
    """Evict a node's pods, and keep new ones away while the context lasts."""
    try:
        stack.kubectl("drain", node, "--delete-emptydir-data", "--force", seconds=PATIENCE)
        yield
    finally:
        stack.kubectl("uncordon", node)


def find_folder(claim: str) -> pathlib.Path:
    """The folder on this machine that holds the files of a bound claim."""
    volume = stack.get("pvc", claim, "-n", NAMESPACE)["spec"]["volumeName"]
    return provisioner.find_folder(stack.get("pv", volume))


@contextlib.contextmanager
def as_tmpfs(folder: pathlib.Path, size: str) -> Iterator[None]:
    """Give a volume's folder a size that is enforced, while the context lasts."""
    shell.run("mount", "-t", "tmpfs", "-o", f"size={size},mode=0777", "tmpfs", folder)
    try:
        yield
    finally:
        shell.run("umount", "--lazy", folder)


def a_federation(name: str, image: str, *, script: str = "plain", **spec: Any) -> dict[str, Any]:
    """A training with three participants and three rounds; keyword arguments replace spec
    fields.
    """
    trainer = {
        "image": image,
        "command": ["python", "/code/train.py"],
        "volumes": [{"name": "code", "mountPath": "/code", "configMap": {"name": script}}],
    }
    defaults = {
        "rounds": 3,
        "quorum": {"minimum": 2},
        "trainer": trainer,
        "participants": [{"name": n} for n in NAMES],
        "exchange": {"size": "1Gi", "accessModes": ["ReadWriteMany"]},
        "keep": {"last": 100, "updates": 100},
    }
    return {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedTraining",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {**defaults, **spec},
    }


def start_reporting(name: str, image: str, env: dict[str, object], **spec: Any) -> None:
    """Start a training whose `REPORTING_SCRIPT` reads `env`; by default, one round of north."""
    variables = [{"name": key, "value": str(value)} for key, value in env.items()]
    trainer = {"image": image, "command": ["python", "-c", REPORTING_SCRIPT], "env": variables}
    usual = {"rounds": 1, "quorum": {}, "participants": [{"name": "north"}], "trainer": trainer}
    stack.apply(a_federation(name, image, **(usual | spec)))


def create_claim(name: str, mode: str = "ReadWriteMany", *, namespace: str = NAMESPACE) -> None:
    spec = {"accessModes": [mode], "resources": {"requests": {"storage": "1Mi"}}}
    about = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": spec}
    stack.apply({**about, "metadata": {"name": name, "namespace": namespace}})


def prepare_sealing(training: str, mode: str = "ReadWriteMany") -> dict[str, Any]:
    """Create identities and scratch claims, and return the spec fields for secure aggregation."""
    keys = {name: SecretKey.generate(name) for name in NAMES}
    roster = Roster.from_keys([key.public for key in keys.values()], NAMES)
    participants = []
    for name, key in keys.items():
        own = f"{training}-{name}"
        texts = {"key": key.line + "\n", "roster.json": roster.to_json()}
        about = {"apiVersion": "v1", "kind": "Secret", "stringData": texts}
        stack.apply({**about, "metadata": {"name": own, "namespace": NAMESPACE}})
        create_claim(own, mode)
        participants.append(
            {"name": name, "identity": {"secretName": own}, "scratch": {"claimName": own}}
        )
    return {
        "participants": participants,
        "privacy": {"roster": roster.fingerprint, "keyHolders": list(NAMES)},
        "strategy": {"normBound": 100.0},
        "weight": {"by": "Uniform"},
        "quorum": {"minimum": 3},
    }


def status_of(name: str) -> dict[str, Any]:
    return stack.training(name, namespace=NAMESPACE).get("status", {})


def record_of(name: str, number: int) -> dict[str, Any]:
    return stack.record(name, number, namespace=NAMESPACE)


def wait_until(
    what: str, holds: Callable[[], Any], *, seconds: float = PATIENCE, pause: float = 0.3
) -> Any:
    """Call `holds` until it returns a true value; return this value.

    Raises AssertionError if `holds` returns no true value within `seconds`.
    """
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        if value := holds():
            return value
        time.sleep(pause)
    raise AssertionError(f"not within {seconds:.0f} s: {what}")


def reaches(name: str, phase: str, *, seconds: float = PATIENCE) -> dict[str, Any]:
    """The training's status once its phase is `phase`; fails at once if the training ends in
    another phase.
    """

    def there() -> dict[str, Any] | None:
        status = status_of(name)
        if status.get("phase") == phase:
            return status
        assert status.get("phase") not in ("Succeeded", "Failed"), status
        return None

    try:
        return wait_until(f"{name} {phase}", there, seconds=seconds)
    except AssertionError as error:
        error.add_note(f"its status is now {status_of(name)}")
        raise


def pods(name: str, *labels: str) -> list[dict[str, Any]]:
    selector = ",".join((f"fedtrain.dev/training={name}", *labels))
    query = urllib.parse.urlencode({"labelSelector": selector})
    return stack.read(f"/api/v1/namespaces/{NAMESPACE}/pods?{query}")["items"]


def running_pod(name: str, *labels: str, seconds: float = 120) -> str:
    """The name of a pod of the training with the labels `labels`, once its container runs."""

    def found() -> str | None:
        for pod in pods(name, *labels):
            statuses = pod["status"].get("containerStatuses", [])
            if statuses and "running" in statuses[0]["state"]:
                return pod["metadata"]["name"]
        return None

    return wait_until(f"a running pod of {name} with {labels}", found, seconds=seconds)


def kill(pod: str) -> None:
    """Delete a pod without a grace period, like a crash."""
    stack.kubectl("delete", "pod", pod, "-n", NAMESPACE, "--grace-period=0", "--force")


def evict(pod: str) -> None:
    """Evict a pod, as a drain or an autoscaler does."""
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/{NAMESPACE}/pods/{pod}/eviction"
    stack.kubectl("create", "--raw", path, "-f", "-", stdin=json.dumps(eviction))


def helm(verb: str, *words: str) -> str:
    """Run a helm command for the release in the tests' namespace."""
    where = (f"--kubeconfig={cluster.kubeconfig()}", f"--namespace={NAMESPACE}")
    return shell.run(binaries.built("helm"), verb, "fedtrain", *words, *where, seconds=240)


def find_metrics() -> str:
    """The address at which Prometheus scrapes the operator."""
    service = stack.get("service", "fedtrain", "-n", NAMESPACE)["spec"]
    return f"{service['clusterIP']}:{service['ports'][0]['port']}"


def _as_administrator() -> dict[str, str]:
    return {**os.environ, "KUBECONFIG": str(cluster.kubeconfig())}


def fedtrain(*words: object) -> str:
    """Run a command of fedtrain in the tests' namespace, and return what it prints."""
    command = (sys.executable, "-m", "fedoperator.cli", *map(str, words), "-n", NAMESPACE)
    return shell.run(*command, environment=_as_administrator(), seconds=480)


def run_printed(notes: str) -> list[str]:
    """Run the commands that the chart's notes print, and return them. Each question gets a yes."""
    printed = find_commands(notes)
    for command in printed:
        name, *words = command.split()
        is_own = name == "fedtrain"
        program = [sys.executable, "-m", "fedoperator.cli"] if is_own else [binaries.built(name)]
        if "--watch" in words:
            words.append("--request-timeout=2s")  # or it would never end
        shell.run(*program, *words, environment=_as_administrator(), stdin="y\n", seconds=240)
    return printed
