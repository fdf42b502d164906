"""On the real cluster, hospitals train within a privacy budget."""

import os
import re
import sys
from typing import Any

import pytest

from devcluster import cluster, shell, stack
from tests.support.e2e import (
    NAMESPACE,
    PRIVATE_SCRIPT,
    a_federation,
    create_claim,
    publish_script,
    reaches,
    record_of,
    status_of,
    wait_until,
)

pytestmark = [pytest.mark.cluster, pytest.mark.release]

NAMES = ("north", "south", "west")
LIMIT = "5"
"""A limit (epsilon) that has no room for the training's budget of 8."""


def privacy(*words: str) -> str:
    """Run `fedtrain privacy`, and return what it prints."""
    environment = os.environ | {"KUBECONFIG": str(cluster.kubeconfig())}
    command = (sys.executable, "-m", "fedoperator.cli", "privacy", *words)
    return shell.run(*command, environment=environment, seconds=120)


def test_a_hospital_whose_limit_is_too_low_stays_out_and_the_others_train(installed: str) -> None:
    images = stack.load_images()
    publish_script("private", PRIVATE_SCRIPT)
    for name in NAMES:
        create_claim(name)
    limit = ("limit", LIMIT, "--delta", "1e-4", "--folder", "pvc/north", "-n", NAMESPACE)
    assert f"epsilon 0.00 of {LIMIT} " in privacy(*limit, "--claim")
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
    assert (status["reason"], status["progress"]) == ("ParticipantsMissing", "3/3")
    assert "2/3" in stack.kubectl("get", "federatedtraining", "private", "-n", NAMESPACE).split()
    # The noise suffices for four rounds, and the noisy patient count varies the rest.
    assert re.fullmatch(r"[67]\.\d\d / 8", status["epsilon"])
    assert status["metrics"].keys() == {"accuracy"}
    first, third = record_of("private", 1), record_of("private", 3)
    north, south, _ = sorted(first["status"]["participants"], key=lambda p: p["name"])
    assert (north["state"], north["reason"]) == ("Dropped", "BudgetSpent")
    assert re.search(r"leaves 4\.9\d for this training", north["message"])
    assert south["state"] == "Accepted"
    assert south["samples"] == pytest.approx(200, abs=20), "seven standard deviations"
    assert "metrics" not in south, "what the script measures stays at the hospital"
    assert (third["spec"]["invited"], third["spec"]["spent"]) == (["south", "west"], ["north"])
    shown = privacy("show", "pvc/south", "-n", NAMESPACE)
    assert re.search(rf"private +\S+ +1-3 of 3 +3 +{south['samples']} +[67]\.\d\d +8 ", shown)


def test_a_continuation_with_an_empty_ledger_waits_until_the_owner_charges_it(installed: str):
    publish_script("private", PRIVATE_SCRIPT)

    def train(name: str, **spec: Any) -> None:
        create_claim(name)
        spec |= {"rounds": 1, "quorum": {}, "privacy": {"budget": {"epsilon": 3, "delta": 1e-4}}}
        spec["participants"] = [{"name": "north", "scratch": {"claimName": name}}]
        stack.apply(a_federation(name, stack.load_trainer(), script="private", **spec))

    train("lost")
    reaches("lost", "Succeeded")
    train("later", model={"from": "lost"})
    remedy = wait_until(
        "the status names the remedy",
        lambda: re.search("`fedtrain privacy (charge .*?)`", status_of("later").get("message", "")),
    )
    later = ("--folder", "pvc/later", "-n", NAMESPACE)
    privacy("limit", "8", *later)
    assert "delta from 1e-05 to 0.0001" in privacy("limit", "8", "--delta", "1e-4", *later)
    assert "epsilon 3.00 of 8 " in privacy(*remedy[1].split())
    reaches("later", "Succeeded")
