"""Types the Kubernetes tutorial's commands, with the recipes image or with a trainer in NumPy.

The tutorial begins with the README's commands. A new cluster stands in for kind: its nodes have the
images under the same names, and its volumes are also ReadWriteOnce and wait for their first pod.
"""

import re
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from devcluster import binaries, cluster, preload, settings, stack
from devcluster.layout import Layout
from fedtrain.contract import VERSION
from fedtrain.files import hub_download
from tests.support import hf_mirror
from tests.support.docs import DOCS, ROOT, commands, run
from tests.support.e2e import run_printed

pytestmark = [pytest.mark.cluster, pytest.mark.release]

EXAMPLE = "examples/10-kubernetes"
SMOL = "HuggingFaceTB/SmolLM2-135M-Instruct"

COUNTING_SCRIPT = """
import csv
import numpy as np
import fedtrain

rows = list(csv.DictReader(open(fedtrain.data_dir() / "train.csv")))
model = {"records": np.zeros(1, np.float32)}
for rnd in fedtrain.rounds(model):
    model["records"] += len(rows)
    rnd.submit(samples=len(rows))
"""
READING_SCRIPT = """
import struct, subprocess
subprocess.run(["sha256sum", "--check", "SHA256SUMS"], cwd="/models/specialties", check=True)
tensors = open("/models/specialties/model.safetensors", "rb").read()
print("records:", *struct.unpack("f", tensors[-4:]))
"""


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """A folder with the files that the tutorial uses, and with helm and kubectl as its tools."""
    folder = tmp_path / "clone"
    shutil.copytree(ROOT / EXAMPLE, folder / EXAMPLE)
    for name in ("charts", "examples/hello.yaml"):
        (folder / name).symlink_to(ROOT / name)
    (tmp_path / "tools").mkdir()
    for name in ("helm", "kubectl"):
        (tmp_path / "tools" / name).symlink_to(binaries.built(name))
    return folder


def edit(path: Path, change: Callable[[dict], object]) -> None:
    document = yaml.safe_load(path.read_text())
    change(document)
    path.write_text(yaml.safe_dump(document))


def type_tutorial(clone: Path, images: dict[str, str], *, patience: str = "30m") -> str:
    """Run the tutorial until it has cleaned up, and return the output.

    images: for each target of the Dockerfile, the image to load in place of Docker's.
    patience: how long to wait for the second training.
    """
    typed, said = commands(DOCS / "tutorial" / "cluster.md"), ""
    for command in typed[: typed.index("kubectl delete namespace fedtrain") + 1]:
        if loaded := re.fullmatch(r"kind load docker-image (fedtrain/(\w+):\S+)", command):
            preload.preload_image(images[loaded[2]], loaded[1])
        elif command.startswith("helm install"):
            assert len(run_printed(run_typed(command, clone))) == 3
        elif command.startswith("helm uninstall"):
            events = stack.get("events", "-n", "fedtrain")["items"]
            reasons = {event["reason"] for event in events}
            assert "Started" in reasons
            assert "Pulling" not in reasons, "kind has no registry to pull from"
            run_typed(command, clone)
        elif not command.startswith(("kind create cluster", "make image-")):
            said += run_typed(command.replace("--timeout=30m", f"--timeout={patience}"), clone)
    return said


def read_accuracy(training: str, said: str) -> float:
    return float(re.search(rf"^{training} +Succeeded .* accuracy=([\d.]+)", said, re.M)[1])


def run_typed(command: str, clone: Path) -> str:
    began = time.monotonic()
    try:
        output = run(command, clone, seconds=1900, KUBECONFIG=str(cluster.kubeconfig()))
    except (AssertionError, subprocess.TimeoutExpired) as error:
        error.add_note(stack.kubectl("describe", "fedt,pods", "-n", "fedtrain"))
        raise
    print(f"$ {command}\n{output}({time.monotonic() - began:.0f} s)", flush=True)
    return output


def test_the_readmes_model_learns_and_the_tutorial_continues_with_a_trainer_in_numpy(clone):
    def count_records(training: dict) -> None:
        spec = training["spec"]
        for field in ("model", "recipe", "adapters", "evaluation", "keep"):
            del spec[field]
        del spec["output"]["merge"]
        trainer = {
            "image": f"fedtrain/recipes:{VERSION}",
            "command": ["python", "-c", COUNTING_SCRIPT],
        }
        spec |= {"rounds": 2, "trainer": trainer}

    def read_model(job: dict) -> None:
        job["spec"]["template"]["spec"]["containers"][0]["command"][-1] = READING_SCRIPT

    edit(clone / EXAMPLE / "federation.yaml", count_records)
    edit(clone / EXAMPLE / "ask.yaml", read_model)
    with cluster.temporary(Layout(storage=("disk",))):
        image = stack.load_controller()
        said = type_tutorial(clone, {"controller": image, "recipes": image}, patience="8m")
    assert read_accuracy("hello", said) > 0.9  # each participant has only a third of the classes
    assert f"records: {2 * 192.0}" in said
    assert "README.md: OK" in said


def test_the_tutorial_ends_with_answers_from_a_pod_without_fedtrain(clone, tmp_path):
    hub_download.link_files(*hub_download.fetch(SMOL, None, None, early=False), tmp_path / SMOL)

    def hide_fedtrain(job: dict) -> None:
        pod = job["spec"]["template"]["spec"]
        pod["volumes"].append({"name": "nothing", "emptyDir": {}})
        (container,) = pod["containers"]
        container["volumeMounts"].append({"name": "nothing", "mountPath": "/opt/fedtrain/code"})
        container["command"][-1] += "import importlib.util as u; assert not u.find_spec('fedtrain')"

    edit(clone / EXAMPLE / "ask.yaml", hide_fedtrain)
    with cluster.temporary(Layout(nodes=2, storage=("disk",))):
        # Pods cannot reach the internet, so the base model comes from a mirror on this machine.
        host = settings.settings().place.host_address
        mirror = hf_mirror.Mirror(host)
        mirror.folder = tmp_path

        def use_mirror(training: dict) -> None:
            training["spec"]["model"]["base"]["secretName"] = "mirror"
            training["spec"]["network"] = {"fetchEgress": [{"cidr": f"{host}/32"}]}

        edit(clone / EXAMPLE / "federation.yaml", use_mirror)
        stack.make_namespace("fedtrain")
        endpoint = f"--from-literal=HF_ENDPOINT={mirror.url}"
        stack.kubectl("create", "secret", "generic", "mirror", "-n", "fedtrain", endpoint)
        images = {"controller": stack.load_controller(), "recipes": stack.load_recipes()}
        try:
            said = type_tutorial(clone, images)
        finally:
            mirror.stop()
    assert read_accuracy("specialties", said) > 0.6  # guessing gets a sixth right
    assert "Chronic gastritis: gastroenterology" in said
