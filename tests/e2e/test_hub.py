"""A real cluster fetches `model.base.hub` from a mirror, which runs in a pod of the test."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from devcluster import cluster, stack
from fedoperator.resources.containers import CONTAINER_SECURITY_CONTEXT
from fedoperator.resources.pod_settings import POD_SECURITY_CONTEXT
from fedtrain.files import hub_download
from fedtrain.files.base_model import compute_digest
from tests.support import hf_mirror
from tests.support.e2e import (
    NAMESPACE,
    a_federation,
    a_script,
    find_folder,
    pods,
    publish_script,
    reaches,
    record_of,
    running_pod,
    wait_until,
)
from tests.support.tiers import for_release

pytestmark = [pytest.mark.cluster, for_release]

SMOL = "HuggingFaceTB/SmolLM2-135M-Instruct"
T5 = "google/flan-t5-small"
DIAGNOSES = {
    "north": ["Angina,cardiology", "Asthma,pulmonology", "Heart failure,cardiology"],
    "south": ["Migraine,neurology", "Psoriasis,dermatology", "Epilepsy,neurology"],
}
CHECKS = """import errno, fedtrain
    assert (fedtrain.base_model() / "model.safetensors").read_bytes() == b"weights"
    assert not (fedtrain.base_model() / "README.md").exists()
    assert "HF_TOKEN" not in os.environ
    try:
        (fedtrain.base_model() / "config.json").write_text("changed")
        sys.exit("the base model can be changed")
    except OSError as error:
        assert error.errno == errno.EROFS"""


def apply(kind: str, name: str, **fields: Any) -> None:
    metadata = {"name": name, "namespace": NAMESPACE, "labels": {"app": name}}
    stack.apply({"apiVersion": "v1", "kind": kind, "metadata": metadata, **fields})


def upload(source: Path, target: str) -> None:
    stack.kubectl("cp", str(source), f"{NAMESPACE}/mirror:{target}", seconds=300)


def mirror_model(model: str, folder: Path) -> None:
    """Copy a model of the real Hub into `folder`, and to the mirror."""
    hub_download.link_files(*hub_download.fetch(model, None, None, early=False), folder / "links")
    shutil.copytree(folder / "links", folder / model)
    upload((folder / model).parent, "/models/")


def fedtrain(*words: object) -> str:
    """Run a command on a machine that cannot reach the hub, and return what it prints."""
    command = [sys.executable, "-m", "fedoperator.cli", *map(str, words), "-n", NAMESPACE]
    env = os.environ | {"KUBECONFIG": str(cluster.kubeconfig()), "HF_HUB_OFFLINE": "1"}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=480)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def hub(installed: str) -> dict[str, Any]:
    """The mirror's address for a Secret, and spec.network. Its pod also has the claims `hub-north`
    and `hub-south`, so that tests can fill them."""
    publish_script("mirror", Path(hf_mirror.__file__).read_text())
    sources: dict[str, Any] = {
        "code": {"configMap": {"name": "mirror"}},
        "models": {"emptyDir": {}},
    }
    for name in ("hub-north", "hub-south"):
        room = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Mi"}}}
        apply("PersistentVolumeClaim", name, spec=room)
        sources[name] = {"persistentVolumeClaim": {"claimName": name}}
    container = {
        "name": "mirror",
        "image": installed,
        "command": ["python", "/code/train.py", "8080", "/models"],
        "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in sources],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1},
        "securityContext": CONTAINER_SECURITY_CONTEXT,
    }
    spec = {
        "securityContext": {**POD_SECURITY_CONTEXT, "fsGroup": 65532},
        "terminationGracePeriodSeconds": 0,
        "containers": [container],
        "volumes": [{"name": name, **source} for name, source in sources.items()],
    }
    apply("Pod", "mirror", spec=spec)
    ready = ("--for=condition=Ready", "--timeout=300s")
    stack.kubectl("wait", "pod/mirror", "-n", NAMESPACE, *ready, seconds=330)
    address = stack.get("pod", "mirror", "-n", NAMESPACE)["status"]["podIP"]
    return {
        "secret": {"HF_ENDPOINT": f"http://{address}:8080"},
        "network": {"fetchEgress": [{"cidr": f"{address}/32", "ports": [8080]}]},
    }


def test_a_gated_model_blocks_until_the_secret_has_a_token_and_then_everybody_has_it(
    installed: str, hub: dict[str, Any], tmp_path: Path
) -> None:
    files = hf_mirror.REPOSITORIES["org/gated"][hf_mirror.OLD]
    for name, body in (files | {"README.md": b"#"}).items():
        (tmp_path / "own" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "own" / name).write_bytes(body)
    upload(tmp_path / "own", "/hub-south/own")
    publish_script("fetched", a_script(CHECKS))
    # The Job must not get PYTHONHOME, with which Python would not start.
    secret = hub["secret"] | {"PYTHONHOME": "/nowhere"}
    apply("Secret", "gated", stringData=secret)
    own = {"claimName": "hub-south", "path": "own"}
    stack.apply(
        a_federation(
            "fetched",
            installed,
            script="fetched",
            rounds=1,
            model={"base": {"hub": "org/gated", "secretName": "gated"}},
            participants=[{"name": "north"}, {"name": "south", "base": own}],
            network=hub["network"],
        )
    )
    blocked = reaches("fetched", "Blocked")
    assert blocked["reason"] == "ModelGated"
    assert "HF_TOKEN that may read it into the Secret gated" in blocked["message"]
    assert not pods("fetched", "fedtrain.dev/participant")

    apply("Secret", "gated", stringData=secret | {"HF_TOKEN": hf_mirror.TOKEN})
    status = reaches("fetched", "Succeeded")
    fedtrain("models", "download", "fetched", tmp_path / "model", "--base-out", tmp_path / "base")
    copied = {name: (tmp_path / "base" / name).read_bytes() for name in files}
    assert (copied, status["reported"]) == (files, "2/2")
    recorded = {
        "hub": "org/gated",
        "commit": hf_mirror.OLD,
        "digest": compute_digest(tmp_path / "base"),
    }
    assert status["base"] == recorded
    assert status["globalModel"]["baseModel"] == recorded["digest"]


@pytest.fixture
def trainer(installed: str) -> dict[str, Any]:
    return {"image": stack.load_recipes()}


def test_the_recipe_fine_tunes_a_pretrained_model_and_its_merged_export_opens(
    trainer: dict[str, Any], hub: dict[str, Any], tmp_path: Path
) -> None:
    mirror_model(SMOL, tmp_path)
    for name, rows in DIAGNOSES.items():
        for file, some in (("train.csv", rows), ("test.csv", rows[:2])):
            (tmp_path / file).write_text("\n".join(["diagnosis,specialty", *some]))
            upload(tmp_path / file, f"/hub-{name}/{file}")
    apply("Secret", "mirror", stringData=hub["secret"])
    data = {
        "files": ["train.*"],
        "testFiles": ["test.*"],
        "columns": {"completion": "specialty"},
        "templates": {"prompt": "Diagnosis: {diagnosis}\nSpecialty?"},
    }
    training = a_federation("specialties", "")
    training["spec"] = {
        "rounds": 2,
        "pods": "Resident",
        "model": {"base": {"hub": SMOL, "secretName": "mirror"}},
        "recipe": {"name": "SFT", "data": data, "steps": 2, "batchSize": 2, "learningRate": 0.001},
        "adapters": {"aggregation": "Product", "rank": 8},
        "evaluation": {"by": "Participants", "baselines": ["Initial"]},
        "participants": [{"name": n, "data": {"claimName": f"hub-{n}"}} for n in DIAGNOSES],
        "trainer": trainer,
        "exchange": {"size": "2Gi"},
        "network": hub["network"],
    }
    (tmp_path / "federation.yaml").write_text(json.dumps(training))
    fedtrain("apply", tmp_path / "federation.yaml")
    status = reaches("specialties", "Succeeded", seconds=900)
    print(fedtrain("describe", "specialties"))
    assert status["base"] == {
        "hub": SMOL,
        "commit": hf_mirror.OLD,
        "digest": compute_digest(tmp_path / SMOL),
    }
    assert status["metrics"]["loss"] < record_of("specialties", 0)["status"]["metrics"]["loss"]

    fedtrain("models", "push", "specialties", tmp_path / "merged", "--merge")
    card = (tmp_path / "merged/README.md").read_text()
    assert SMOL in card
    assert "text = 'Diagnosis: ' + " in card
    import transformers

    load = transformers.AutoModelForCausalLM.from_pretrained
    merged, base = (load(tmp_path / n, dtype="float32").state_dict() for n in ("merged", SMOL))
    changed = {name for name in base if not merged[name].equal(base[name])}
    assert "model.layers.0.self_attn.q_proj.weight" in changed
    assert "model.embed_tokens.weight" not in changed


def test_t5_resumes_after_an_eviction_and_its_answers_stay_on_the_claim(
    trainer: dict[str, Any], hub: dict[str, Any], tmp_path: Path
) -> None:
    mirror_model(T5, tmp_path)
    apply("Secret", "mirror", stringData=hub["secret"])
    (tmp_path / "data").mkdir()
    (tmp_path / "data/train.csv").write_text("\n".join(["prompt,completion", *DIAGNOSES["north"]]))
    (tmp_path / "data/test.csv").write_text("prompt,completion\nUnstable angina,cardiology")
    data = {"files": ["train.*"], "testFiles": ["test.*"]}
    claims = {"data": {"claimName": "t5-data"}, "scratch": {"claimName": "t5-scratch"}}
    training = a_federation("t5", "")
    training["spec"] = {
        "rounds": 1,
        "model": {"base": {"hub": T5, "secretName": "mirror"}},
        "recipe": {"name": "SFT", "data": data, "steps": 80, "batchSize": 3, "maxNewTokens": 8},
        "adapters": {"rank": 8},
        "evaluation": {"baselines": ["Initial"]},
        "participants": [{"name": "north", **claims}],
        "trainer": trainer,
        "exchange": {"size": "2Gi"},
        "network": hub["network"],
    }
    training["spec"]["recipe"]["learningRate"] = 0.002
    (tmp_path / "federation.yaml").write_text(json.dumps(training))
    fedtrain("apply", tmp_path / "federation.yaml", f"--claim=t5-data={tmp_path / 'data'}")
    pod = running_pod("t5", "fedtrain.dev/role=train", seconds=900)
    wait_until("it trains", lambda: "step 10 of" in stack.kubectl("logs", pod, "-n", NAMESPACE))
    stack.kubectl("delete", "pod", pod, "-n", NAMESPACE)

    status = reaches("t5", "Succeeded", seconds=900)
    print(described := fedtrain("describe", "t5"))
    assert status["metrics"]["chrf"] > record_of("t5", 0)["status"]["metrics"]["chrf"]
    assert "resuming after step" in (logs := fedtrain("logs", "t5"))
    (answers,) = find_folder("t5-scratch").glob("*/north/answers/together.txt")
    assert "Unstable angina" in answers.read_text()
    assert "Unstable angina" not in logs + described
