"""The commands of a laptop, on two nodes whose only class makes disks that belong to root."""

import json
import random
import subprocess
import sys
from pathlib import Path

import pytest
from safetensors.numpy import load_file

from devcluster import cluster, stack
from fedoperator.client.volumes.receiver import STAGING
from fedoperator.resources import claims
from tests.support.claim_folders import read_files, write_files
from tests.support.e2e import (
    NAMESPACE,
    PATIENCE,
    a_federation,
    find_folder,
    publish_script,
    tainted,
    wait_until,
)

pytestmark = [pytest.mark.cluster, pytest.mark.release]

SCRIPT = """
import numpy as np
from fedtrain import base_model, data_dir, rounds

model = {"w": np.loadtxt(base_model() / "start.txt", np.float32)}
for rnd in rounds(model):
    model["w"] += np.loadtxt(data_dir() / "step.txt", np.float32)
    rnd.state["round"] = rnd.number
    rnd.submit(samples=1)
"""


def build_command(*words: object) -> list[str]:
    where = ["-n", NAMESPACE, f"--kubeconfig={cluster.kubeconfig()}"]
    return [sys.executable, "-m", "fedoperator.cli", *map(str, words), *where]


def fedtrain(*words: object) -> str:
    done = subprocess.run(build_command(*words), capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def list_claims() -> dict[str, dict]:
    found = stack.read(f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims")["items"]
    return {claim["metadata"]["name"]: claim for claim in found}


def test_apply_watch_and_export_suffice_even_if_the_upload_is_killed(
    two_nodes, tmp_path: Path
) -> None:
    large = random.Random(0).randbytes(2**26)
    write_files(tmp_path, {"north/step.txt": b"1 2", "south/step.txt": b"3 6"})
    write_files(tmp_path, {"blobs/1": b"10 20", "base/weights.bin": large})
    (tmp_path / "base/start.txt").symlink_to("../blobs/1")
    publish_script("steps", SCRIPT)
    training = a_federation(
        "steps",
        two_nodes.image,
        script="steps",
        rounds=2,
        pods="Resident",
        model={"base": {"claimName": "base"}},
        exchange={"size": "1Gi", "accessModes": ["ReadWriteOnce"]},
        participants=[
            {"name": name, "data": {"claimName": name}, "scratch": {"claimName": f"{name}-scratch"}}
            for name in ("north", "south")
        ],
    )
    gpu_node = two_nodes.nodes[1]
    training["spec"]["trainer"] |= {
        "nodeSelector": {"kubernetes.io/hostname": gpu_node},
        "tolerations": [{"key": "gpu", "operator": "Exists"}],
    }
    (file := tmp_path / "federation.yaml").write_text(json.dumps(training))
    apply = ["apply", file, *(f"--claim={n}={tmp_path / n}" for n in ("base", "north", "south"))]

    with tainted(gpu_node, "gpu=true:NoSchedule"):
        with subprocess.Popen(build_command(*apply)) as killed:

            def is_bound() -> bool:
                assert killed.poll() is None
                return claims.is_bound(list_claims().get("base", {"spec": {}}))

            def has_begun() -> bool:
                assert killed.poll() is None
                return any(path.stat().st_size for path in base.glob(f"{STAGING}/*"))

            try:
                wait_until("the claim has a volume", is_bound, pause=0.1)
                base = find_folder("base")
                wait_until("the upload has begun", has_begun, pause=0.005)
            finally:
                killed.kill()
        assert not (base / "start.txt").exists()
        assert claims.UPLOAD_ANNOTATION in list_claims()["base"]["metadata"]["annotations"]

        assert f"steps in namespace {NAMESPACE} created" in fedtrain(*apply)
        for name in ("base", "north", "south"):
            assert read_files(find_folder(name)) == read_files(tmp_path / name)
        assert "Succeeded" in fedtrain("watch", "steps")
        fedtrain("export", "steps", tmp_path / "model")
        limited = fedtrain("privacy", "limit", 5, "--folder", "pvc/north-scratch")

    assert load_file(tmp_path / "model/model.safetensors")["w"].tolist() == [14, 28]
    assert set(map(claims.get_selected_node, list_claims().values())) == {gpu_node}
    limit = json.loads((find_folder("north-scratch") / "privacy/limit.json").read_text())
    assert limit["epsilon"] == 5, limited
    label = "app.kubernetes.io/managed-by=fedtrain-cli"
    left = ["pods", "-n", NAMESPACE, "-l", label]
    wait_until("the commands' pods are gone", lambda: not stack.get(*left)["items"], seconds=30)
