"""Tests the commands with a real cluster: logs from kubelets, and a model downloaded through a
pod.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from devcluster import cluster, stack
from tests.support.e2e import (
    NAMES,
    NAMESPACE,
    a_federation,
    a_script,
    pods,
    publish_script,
    reaches,
    record_of,
    wait_until,
)

pytestmark = [pytest.mark.cluster, pytest.mark.release]


def started(*words: object) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "fedoperator.cli", *map(str, words), "-n", NAMESPACE]
    environment = os.environ | {"KUBECONFIG": str(cluster.kubeconfig())}
    pipe = subprocess.PIPE
    return subprocess.Popen(command, env=environment, stdout=pipe, stderr=pipe, text=True)


def fedtrain(*words: object) -> subprocess.CompletedProcess[str]:
    with started(*words) as process:
        out, err = process.communicate(timeout=300)
    return subprocess.CompletedProcess(process.args, process.returncode, out, err)


@pytest.fixture(scope="module")
def seen(installed: str, tmp_path_factory: pytest.TempPathFactory) -> tuple[dict, str]:
    """The status of a finished training, and the logs that `fedtrain logs -f` printed."""
    file = tmp_path_factory.mktemp("cli") / "federation.yaml"
    file.write_text(json.dumps(a_federation("seen", installed, rounds=2)))
    assert fedtrain("apply", file).returncode == 0
    wait_until("it has a pod", lambda: pods("seen"), seconds=60)
    with started("logs", "seen", "-f") as follows:
        status = reaches("seen", "Succeeded")
        out, err = follows.communicate(timeout=60)
    assert follows.returncode == 0, err
    return status, out


@pytest.fixture(scope="module")
def status(seen: tuple[dict, str]) -> dict:
    return seen[0]


def test_logs_are_followed_from_round_to_round(seen: tuple[dict, str]) -> None:
    assert seen[1].count("aggregate: aggregated 3 updates with FedAvg") == 2


def test_logs_are_those_of_the_newest_round_and_of_whom_is_asked_for(status: dict) -> None:
    done = fedtrain("logs", "seen", "--role", "aggregate")
    assert done.returncode == 0, done.stderr
    assert "aggregated 3 updates with FedAvg" in done.stdout
    one = fedtrain("logs", "seen", "--round", 1, "--participant", "north", "--role", "train", "-f")
    assert one.returncode == 0, one.stderr
    none = fedtrain("logs", "seen", "--round", 9)
    assert none.returncode == 1
    assert none.stderr.startswith("there are no logs of round 9; rounds with logs: ")


def test_logs_find_a_round_of_a_resident_pod_and_a_failure_after_the_end(installed: str) -> None:
    trouble = (
        'print("working on", rnd.number); '
        'assert (rnd.participant, rnd.number) != ("south", 2), "no luck"'
    )
    publish_script("unlucky", a_script(trouble))
    evaluation = {"by": "Participants", "baselines": ["Initial"]}
    spec = {"pods": "Resident", "rounds": 5, "retries": 0, "evaluation": evaluation}
    stack.apply(a_federation("unlucky", installed, script="unlucky", **spec))
    reaches("unlucky", "Succeeded")

    failure = fedtrain("logs", "unlucky", "--failed")
    assert "its last task was train south in round 2, attempt 1" in failure.stderr
    assert failure.stderr.startswith("unlucky-evaluate-0-south-1")
    assert "AssertionError: no luck" in failure.stdout
    assert re.findall(r"working on \d", failure.stdout) == ["working on 2"]

    third = fedtrain("logs", "unlucky", "--round", 3)
    assert third.returncode == 0, third.stderr
    assert sorted(re.findall(r".*working on \d", third.stdout)) == [
        f"train {name}: working on 3" for name in sorted(NAMES)
    ]
    assert third.stdout.count("aggregate: aggregated 3 updates with FedAvg") == 1


def test_a_report_describes_its_rounds(status: dict, tmp_path: Path) -> None:
    page = tmp_path / "seen.html"
    done = fedtrain("report", "seen", "-o", page)
    assert done.returncode == 0, done.stderr
    text = page.read_text()
    for number in range(3):
        assert record_of("seen", number)["status"]["globalModel"]["digest"] in text
    assert status["globalModel"]["digest"] in text


def test_a_model_is_downloaded_through_a_pod_that_is_gone_afterwards(
    status: dict, tmp_path: Path
) -> None:
    out = tmp_path / "model"
    done = fedtrain("models", "download", "seen", out)
    assert done.returncode == 0, done.stderr
    assert status["globalModel"]["digest"] in done.stdout
    assert {path.name for path in out.iterdir()} >= {"model.safetensors", "manifest.json"}
    verified = subprocess.run(
        [sys.executable, "-m", "fedoperator.cli", "models", "verify", out],
        capture_output=True,
        text=True,
    )
    assert verified.returncode == 0, verified.stderr
    label = "app.kubernetes.io/managed-by=fedtrain-cli"

    def gone() -> bool:
        return not stack.get("pods", "-n", NAMESPACE, "-l", label)["items"]

    wait_until("the pod is gone", gone, seconds=60)


def test_the_download_pod_is_admitted_to_a_restricted_namespace(
    status: dict, tmp_path: Path
) -> None:
    """The namespace enforces the Pod Security Standard *restricted*, which would refuse a download
    pod with more permissions.
    """
    levels = stack.get("namespace", NAMESPACE)["metadata"]["labels"]
    assert levels["pod-security.kubernetes.io/enforce"] == "restricted"
    refused = fedtrain("models", "download", "seen", tmp_path / "m", "--image", "No/Such:Image")
    assert refused.returncode == 1
    assert "did not start: InvalidImageName" in refused.stderr
