"""A kubelet whose root is squashed reaches every subPath, or the user learns what to change."""

import subprocess
from pathlib import Path

import pytest

from fedoperator.resources import pod_status
from fedtrain.aggregation.storage.prepare import prepare
from fedtrain.contract import Role
from fedtrain.files.publication import make_folder
from tests.support.resources.rendering import job_of, pod_of
from tests.support.rounds.simulator import a_cluster

REFUSAL = 'failed to prepare subPath for volumeMount "exchange" of container "train"'


@pytest.fixture(scope="module")
def workloads():
    spec = {"model": {"base": {"hub": "org/tiny"}}, "output": {"claimName": "models"}}
    cluster = a_cluster(2, rounds=1, evaluation={"by": "north"}, **spec).run_to_end()
    return {key.role: workload for key, workload in cluster.workloads.items()}


def find_obstacles(pod: dict, volume: Path) -> set[Path]:
    """Create a pod's subPaths as tasks would, and return the folders that `nobody` cannot pass."""
    mounts = pod["spec"]["containers"][0]["volumeMounts"]
    paths = [Path(mount["subPath"]) for mount in mounts if "subPath" in mount]
    for path in paths:
        make_folder(volume / path)
    return {up for path in paths for up in path.parents if not (volume / up).stat().st_mode & 0o1}


def test_the_pods_of_every_role_can_start(workloads, tmp_path):
    tmp_path.chmod(0o2775)
    prepare(workloads[Role.PREPARE].task, tmp_path / workloads[Role.PREPARE].folder)
    assert workloads[Role.OUTPUT].task.model.path == "global/1/1"
    for role, workload in workloads.items():
        assert not find_obstacles(pod_of(job_of(workload)), tmp_path), role


def test_the_command_in_the_message_repairs_an_older_versions_folders(workloads, tmp_path):
    pod = pod_of(job_of(workloads[Role.TRAIN]))
    waiting = {"reason": "CreateContainerConfigError", "message": REFUSAL}
    pod["status"] = {"containerStatuses": [{"name": "train", "state": {"waiting": waiting}}]}
    assert find_obstacles(pod, tmp_path)
    (records := tmp_path / "patients.csv").touch()
    records.chmod(0o664)
    problem = pod_status.explain_pending([pod], [])
    assert problem.reason == waiting["reason"]
    subprocess.run(["sh", "-c", problem.message.rpartition(": ")[2]], cwd=tmp_path, check=True)
    assert not find_obstacles(pod, tmp_path)
    assert records.stat().st_mode & 0o777 == 0o660
    assert [own.stat().st_mode & 0o7 for own in tmp_path.glob("*/updates/*")] == [0]
