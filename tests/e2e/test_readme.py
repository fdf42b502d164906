"""What users copy works on a real cluster: the README's manifest, an example's Dockerfile, and the
settings for a share. The tests share a cluster, whose node takes minutes to unpack torch."""

import json
import os
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml

from devcluster import cluster, stack
from devcluster.layout import Layout
from fedoperator.api.field_types import parse_quantity
from tests.support import docs, e2e
from tests.support.e2e import NAMESPACE

pytestmark = [pytest.mark.cluster, pytest.mark.release]

IMPATIENT = """
ARG CONTROLLER
FROM ${CONTROLLER}
USER root
RUN cd /opt/fedtrain/code/fedoperator/rounds/jobs \\
 && grep -q '^PATIENCE = ' turns.py \\
 && sed -i 's/^PATIENCE = .*/PATIENCE = timedelta(seconds=30)/' turns.py
USER 65532:65532
"""
"""An operator that gives an autoscaler 30 seconds instead of ten minutes."""

CHECK_KERNEL = "from fedtrain.kernel.library import load_kernel; assert load_kernel()"

TRAINER_SCRIPT = f"""
import os, torch
from transformers import Trainer, TrainingArguments
from fedtrain import hf

{CHECK_KERNEL}


class Model(torch.nn.Linear):
    def forward(self, x, labels):
        return (torch.nn.functional.cross_entropy(super().forward(x), labels),)


data = [dict(x=[1.0, n / 8], labels=n % 2) for n in range(8)]
trainer = Trainer(model=Model(2, 2), args=TrainingArguments(save_strategy="no"), train_dataset=data)
assert os.path.isdir("/workspace/trainer_output")
hf.train_each_round(trainer)
"""

ONE_ROUND = {"rounds": 1, "quorum": {}, "participants": [{"name": "north"}]}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """The only node of a cluster with the chart, whose class `disk` obeys fsGroup."""
    context = tmp_path_factory.mktemp("operator")
    (context / "Dockerfile").write_text(IMPATIENT)
    with cluster.temporary(Layout(storage=("standard", "disk"))):
        repository, digest = stack.load_on_controller(context).split("@")
        operator = f"--set=image.repository={repository},image.digest={digest}"
        recipes = f"--set=trainingPods.recipesImage={stack.load_recipes()}"
        stack.make_namespace(NAMESPACE)
        e2e.helm("install", str(stack.CHART), operator, recipes, "--wait")
        yield cluster.list_nodes()[0]


def create_share(name: str, node: str, group: int, mode: int) -> Path:
    """A disk with a team's files. `mode` is that of its top directory."""
    annotations = {"volume.kubernetes.io/selected-node": node}
    meta = {"name": name, "namespace": NAMESPACE, "annotations": annotations}
    spec = {
        "storageClassName": "disk",
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
    }
    stack.apply(
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": spec}
    )
    stack.kubectl("wait", f"pvc/{name}", "-n", NAMESPACE, "--for=jsonpath={.status.phase}=Bound")
    folder = e2e.find_folder(name)
    (folder / "older").mkdir(mode=0o750)
    (folder / "older/private").touch(mode=0o600)
    (folder / "older/shared").touch(mode=0o640)
    for path in (folder, *folder.rglob("*")):
        os.chown(path, 1000, group)
    folder.chmod(mode)
    return folder


def list_permissions(share: Path) -> list[tuple[int, int, int]]:
    found = [(share / name).stat() for name in (".", "older", "older/private", "older/shared")]
    return [(one.st_uid, one.st_gid, one.st_mode) for one in found]


def test_the_older_files_of_a_share_keep_their_owners_and_modes(node):
    read = create_share("read", node, 5000, 0o750)
    written = create_share("written", node, 4000, 0o2770)
    unprepared = create_share("unprepared", node, 5000, 0o750)
    before = {share: list_permissions(share) for share in (read, written, unprepared)}
    e2e.publish_script("reader", e2e.a_script("open('/read/older/shared').close()"))
    training = e2e.a_federation("shares", stack.load_controller(), script="reader", **ONE_ROUND)
    training["spec"]["security"] = {"fsGroup": 4000, "supplementalGroups": [5000]}
    training["spec"]["output"] = {"claimName": "written"}
    for name in ("read", "unprepared"):
        volume = {"name": name, "mountPath": f"/{name}", "readOnly": name == "read"}
        volume["persistentVolumeClaim"] = {"claimName": name}
        training["spec"]["trainer"]["volumes"].append(volume)
    stack.apply(training)
    e2e.reaches("shares", "Succeeded")

    assert (written / "shares/model.safetensors").exists()
    assert list_permissions(read) == before[read]
    assert list_permissions(written) == before[written]
    assert list_permissions(unprepared) != before[unprepared], "this class should obey fsGroup"


def test_the_image_of_the_recipes_has_the_compiled_kernel(node):
    image = f"--image={stack.load_recipes()}"
    stack.kubectl("run", "kernel", image, "--restart=Never", "--", "python", "-c", CHECK_KERNEL)

    def read_phase() -> str:
        return stack.read("/api/v1/namespaces/default/pods/kernel")["status"]["phase"]

    e2e.wait_until("its end", lambda: read_phase() in ("Succeeded", "Failed"), seconds=900, pause=2)
    assert read_phase() == "Succeeded", stack.kubectl("logs", "kernel")


def shrink_manifest(memory: str) -> dict[str, Any]:
    """The README's manifest with a tiny model, two rounds, a fine-tuning, and `memory` for GPUs."""
    ((_, text),) = docs.blocks(docs.ROOT / "README.md", "yaml")
    training = yaml.safe_load(text)
    training["spec"]["model"]["base"] = {"claimName": "base"}
    training["spec"]["rounds"] = 2
    parameters = {"epochs": 2, "schedule": "Linear"}
    training["spec"]["personalization"] = {"fineTune": {"parameters": parameters}}
    training["spec"]["trainer"]["resources"] = {"requests": {"cpu": "100m", "memory": memory}}
    return training


def write_inputs(folder: Path) -> list[str]:
    """Write a base model and data at 10:1, and return the flags that provide them."""
    from tests.support.recipes.sft import a_model, a_tokenizer

    a_model().save_pretrained(folder / "base")
    a_tokenizer().save_pretrained(folder / "base")
    for name, count in {"north": 2000, "south": 200}.items():
        prompts = (" ".join(f"w1{digit}" for digit in f"{n:04}") for n in range(count))
        lines = (json.dumps({"prompt": prompt, "completion": "w11 w12"}) for prompt in prompts)
        (folder / name).mkdir()
        (folder / name / "notes.jsonl").write_text("\n".join(lines))
    return [f"--claim={name}={folder / name}" for name in ("base", "north", "south")]


def measure_loss(folder: Path) -> float:
    """The loss of an answer like those in the data, with Transformers alone."""
    import transformers

    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    tokens = tokenizer("w3 w19 w11 w12 w13 w2 w4 w11 w12 w2", return_tensors="pt").input_ids
    labels = tokens.clone()
    labels[:, :-3] = -100
    model = transformers.AutoModelForCausalLM.from_pretrained(folder)
    return model(tokens, labels=labels).loss.item()


def test_the_manifest_ends_with_a_merged_model_if_only_one_participant_fits(node, tmp_path):
    memory = parse_quantity(stack.get("node", node)["status"]["allocatable"]["memory"])
    file = tmp_path / "notes.yaml"
    file.write_text(yaml.safe_dump(shrink_manifest(f"{memory // 2**21 + 1}Mi")))  # just over half
    e2e.create_claim("models")
    e2e.fedtrain("apply", file, *write_inputs(tmp_path))
    status = e2e.reaches("notes", "Succeeded", seconds=1800)

    assert status["takesTurns"]
    first, last = (e2e.record_of("notes", number)["status"] for number in (1, 2))
    for record in (first, last):
        assert [task["state"] for task in record["participants"]] == ["Accepted"] * 2
    assert [task["state"] for task in last["personalization"]] == ["Reported"] * 2
    merged = e2e.find_folder("models") / "notes"
    assert not (merged / "adapter_config.json").exists()
    assert measure_loss(merged) < measure_loss(tmp_path / "base")
    print(e2e.fedtrain("describe", "notes"))


def test_a_trainer_can_create_its_default_output_folder_in_an_examples_image(node, tmp_path):
    shutil.copy(docs.ROOT / "examples/03-diloco/Dockerfile", tmp_path)
    (tmp_path / "train.py").write_text(TRAINER_SCRIPT)
    (tmp_path / "start").touch()  # the example's first model, which this script does not need
    trainer = {"image": stack.load_on_trainer(tmp_path), "command": ["python", "train.py"]}
    stack.apply(e2e.a_federation("trainer", "", trainer=trainer, pods="Resident", **ONE_ROUND))
    e2e.reaches("trainer", "Succeeded", seconds=900)
