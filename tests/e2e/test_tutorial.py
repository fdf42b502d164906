"""Types the Kubernetes tutorial's commands, with the recipes image or with a trainer in NumPy."""

import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml

from devcluster import binaries, cluster, settings, stack
from devcluster.layout import Layout
from fedtrain.files import hub_download
from tests.support import hf_mirror
from tests.support.docs import DOCS, ROOT, commands, run
from tests.support.e2e import NAMESPACE, run_printed

pytestmark = pytest.mark.cluster

EXAMPLE = "examples/10-kubernetes"
SMOL = "HuggingFaceTB/SmolLM2-135M-Instruct"
IMAGE = re.compile(r"registry\.example\.com/fedtrain/(\w+)(:[\d.]+)?")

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
    (folder / "charts").symlink_to(ROOT / "charts")
    (tmp_path / "tools").mkdir()
    for name in ("helm", "kubectl"):
        (tmp_path / "tools" / name).symlink_to(binaries.built(name))
    return folder


def edit(path: Path, change: Callable[[dict], object]) -> None:
    document = yaml.safe_load(path.read_text())
    change(document)
    path.write_text(yaml.safe_dump(document))


def type_tutorial(clone: Path, images: dict[str, str]) -> Iterator[str]:
    """The tutorial's commands, with `images` in place of those in them and in its files."""
    for file in (clone / EXAMPLE).glob("*.yaml"):
        file.write_text(IMAGE.sub(lambda found: images[found[1]], file.read_text()))
    repository, _, tag = images["controller"].rpartition(":")
    values = images | {"controller": f"{repository},image.tag={tag}"}
    typed = commands(DOCS / "tutorial" / "cluster.md")
    for command in typed[: typed.index("make demo")]:
        assert command.split()[0] in ("helm", "kubectl")
        yield IMAGE.sub(lambda found: values[found[1]], command)


def run_typed(command: str, clone: Path) -> str:
    began = time.monotonic()
    output = run(command, clone, seconds=1900, KUBECONFIG=str(cluster.kubeconfig()))
    print(f"$ {command}\n{output}({time.monotonic() - began:.0f} s)", flush=True)
    return output


def test_the_tutorial_ends_with_a_readable_model_if_its_trainer_uses_numpy(installed, clone):
    def count_records(training: dict) -> None:
        spec = training["spec"]
        for field in ("model", "recipe", "adapters", "evaluation", "keep"):
            del spec[field]
        del spec["output"]["merge"]
        trainer = {"image": installed, "command": ["python", "-c", COUNTING_SCRIPT]}
        spec |= {"rounds": 2, "trainer": trainer}

    def read_model(job: dict) -> None:
        job["spec"]["template"]["spec"]["containers"][0]["command"][-1] = READING_SCRIPT

    edit(clone / EXAMPLE / "federation.yaml", count_records)
    edit(clone / EXAMPLE / "ask.yaml", read_model)
    namespace, said = f"{NAMESPACE}-tutorial", ""
    stack.kubectl("delete", "namespace", namespace, "--ignore-not-found", seconds=150)
    for command in type_tutorial(
        clone, {"controller": stack.load_controller(), "recipes": installed}
    ):
        own = re.sub(r"(-n|namespace) fedtrain\b", rf"\1 {namespace}", command)
        own = own.replace("--timeout=30m", "--timeout=8m")
        if own.startswith("helm install"):  # another release of this cluster has the CRDs
            notes = run_typed(f"{own} --set crds.enabled=false", clone)
            assert len(run_printed(notes)) == 3
        elif own.startswith("kubectl delete namespace"):
            run_typed(f"{own} --wait=false", clone)
        else:
            said += run_typed(own, clone)
    assert f"records: {2 * 192.0}" in said
    assert "README.md: OK" in said


@pytest.mark.release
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
        mirror, said = hf_mirror.Mirror(host), ""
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
            for command in type_tutorial(clone, images):
                said += run_typed(command, clone)
        except (AssertionError, subprocess.TimeoutExpired) as error:
            error.add_note(stack.kubectl("describe", "fedt,pods", "-n", "fedtrain"))
            raise
        finally:
            mirror.stop()
    assert float(re.search(r"accuracy=([\d.]+)", said)[1]) > 0.6  # guessing gets a sixth right
    assert "Chronic gastritis: gastroenterology" in said
