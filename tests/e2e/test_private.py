"""On the real cluster, hospitals train within a privacy budget; one hospital has a lower limit."""

import re
from typing import Any

import pytest

from devcluster import stack
from tests.support.e2e import (
    NAMESPACE,
    a_federation,
    publish_script,
    reaches,
    record_of,
    wait_until,
)

pytestmark = [pytest.mark.cluster, pytest.mark.release]

SCRIPT = """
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
NAMES = ("north", "south", "west")
LIMIT = "5"
"""A limit (epsilon) that has no room for the training's budget of 8."""


def a_scratch(name: str) -> dict[str, Any]:
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Mi"}}}
    about = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
    return {**about, "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec}


def privacy(controller: str, claim: str, *words: str) -> str:
    """Run `fedtrain privacy` in a pod with the scratch volume; return what the command prints."""
    name = f"privacy-{words[0]}-{claim}"
    container = {
        "name": "fedtrain",
        "image": controller,
        "command": ["python", "-m", "fedoperator.cli", "privacy", *words],
        "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
        },
    }
    ids = {"runAsUser": 65532, "runAsGroup": 65532, "fsGroup": 65532, "runAsNonRoot": True}
    spec = {
        "restartPolicy": "Never",
        "securityContext": {**ids, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": [{"name": "scratch", "persistentVolumeClaim": {"claimName": claim}}],
    }
    metadata = {"name": name, "namespace": NAMESPACE}
    stack.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    def phase() -> str:
        now: str = stack.get("pod", name, "-n", NAMESPACE)["status"].get("phase", "")
        return now if now in ("Succeeded", "Failed") else ""

    ended = wait_until(f"{name} ends", phase, pause=1.0)
    printed = stack.kubectl("logs", name, "-n", NAMESPACE)
    assert ended == "Succeeded", printed
    return printed


def test_a_hospital_whose_limit_is_too_low_stays_out_and_the_others_train(installed: str) -> None:
    images = stack.load_images()
    publish_script("private", SCRIPT)
    for name in NAMES:
        stack.apply(a_scratch(name))
    limit = ("limit", LIMIT, "--delta", "1e-4", "--folder", "/scratch")
    assert f"epsilon 0.00 of {LIMIT} " in privacy(images.controller, "north", *limit)
    stack.apply(
        a_federation(
            "private",
            images.trainer,
            script="private",
            participants=[{"name": n, "scratch": {"claimName": n}} for n in NAMES],
            privacy={"budget": {"epsilon": 8, "delta": 1e-4}},
            evaluation={"evaluator": {"name": "registry"}},
        )
    )
    status = reaches("private", "Succeeded", seconds=900)
    assert (status["reason"], status["progress"]) == ("AllRoundsDone", "3/3")
    # The noise suffices for four rounds, and the noisy patient count varies the rest.
    assert re.fullmatch(r"[67]\.\d / 8", status["epsilon"])
    assert status["metrics"].keys() == {"accuracy"}
    first, third = record_of("private", 1), record_of("private", 3)
    north, south, _ = sorted(first["status"]["participants"], key=lambda p: p["name"])
    assert (north["state"], north["reason"]) == ("Dropped", "BudgetSpent")
    assert re.search(r"leaves 4\.9\d for this training", north["message"])
    assert south["state"] == "Accepted"
    assert south["samples"] == pytest.approx(200, abs=20), "seven standard deviations"
    assert "metrics" not in south, "what the script measures stays at the hospital"
    assert (third["spec"]["invited"], third["spec"]["spent"]) == (["south", "west"], ["north"])
    shown = privacy(images.controller, "south", "show", "/scratch")
    assert re.search(rf"private +\S+ +1-3 of 3 +3 +{south['samples']} +[67]\.\d\d +8 ", shown)
