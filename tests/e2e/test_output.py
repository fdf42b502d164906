"""The Job of spec.output survives a kill and a full volume on a real cluster."""

import os
import signal
from pathlib import Path

import pytest

from devcluster import shell, stack
from tests.support.e2e import (
    NAMESPACE,
    PATIENCE,
    a_federation,
    as_tmpfs,
    create_claim,
    fedtrain,
    find_folder,
    pods,
    reaches,
    record_of,
    running_pod,
    status_of,
    wait_until,
)
from tests.support.tiers import for_release

pytestmark = [pytest.mark.cluster, for_release]

OUTPUT, RESIDENT = "fedtrain.dev/role=output", "fedtrain.dev/resident=true"


def start(name: str, image: str, size: int, seconds: int = 0, **changes) -> None:
    spec = {"rounds": 1, "retries": 0, "quorum": {}, "participants": [{"name": "north"}]}
    training = a_federation(name, image, **spec | {"output": {"claimName": name}} | changes)
    training["spec"]["trainer"]["env"] = [
        {"name": "SIZE", "value": str(size)},
        {"name": "SECONDS", "value": str(seconds)},
    ]
    stack.apply(training)


def bind(claim: str) -> Path:
    create_claim(claim)
    bound = "--for=jsonpath={.status.phase}=Bound"
    stack.kubectl("wait", f"pvc/{claim}", "-n", NAMESPACE, bound)
    return find_folder(claim)


def test_a_killed_job_is_repeated_and_gives_the_same_files(installed, tmp_path):
    volume = bind("killed")
    # A tenth of a core makes the export last long enough to be killed in the middle.
    slow = {"claimName": "killed", "resources": {"limits": {"cpu": "100m"}}}
    start("killed", installed, 30_000_000, output=slow)
    pod = stack.get(
        "pod",
        running_pod("killed", OUTPUT, "fedtrain.dev/round=1", seconds=PATIENCE),
        "-n",
        NAMESPACE,
    )
    container = pod["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
    members = next(Path("/sys/fs/cgroup").glob(f"**/*{container}*/cgroup.procs"))
    wait_until("it writes", lambda: list(volume.glob(".tmp-*/*model.safetensors*")), pause=0.02)
    os.kill(int(members.read_text().split()[0]), signal.SIGKILL)
    assert not (volume / "killed").exists()

    status = reaches("killed", "Succeeded")
    assert (status["output"]["claimName"], status["output"]["path"]) == ("killed", "killed")
    assert record_of("killed", 1)["status"]["output"]["attempt"] == 2
    assert [path.name for path in volume.iterdir()] == ["killed"]
    fedtrain("export", "killed", tmp_path / "expected")
    for path in (tmp_path / "expected").iterdir():
        assert (volume / "killed" / path.name).read_bytes() == path.read_bytes(), path.name


def test_a_full_volume_blocks_without_using_a_retry_until_there_is_room(installed):
    volume = bind("full")
    with as_tmpfs(volume, "16m"):
        start("full", installed, 1_000_000, seconds=10, pods="Resident")
        wait_until("the check has passed", lambda: status_of("full").get("round"))
        shell.run("mount", "-o", "remount,size=1m", volume)
        status = reaches("full", "Blocked")
        print(f"{status['reason']}: {status['message']}")
        assert status["reason"] == "OutputFull"
        assert "the claim full is full" in status["message"]
        wait_until(
            "a further attempt", lambda: record_of("full", 1)["status"]["output"]["attempt"] > 2
        )
        wait_until(
            "the trainer and the hub have stopped",
            lambda: all(p["status"]["phase"] != "Running" for p in pods("full", RESIDENT)),
        )
        shell.run("mount", "-o", "remount,size=16m", volume)
        reaches("full", "Succeeded")
        assert record_of("full", 1)["status"]["output"].get("failures", 0) == 0
        shell.run("env", "-C", volume / "full", "sha256sum", "--check", "SHA256SUMS")
