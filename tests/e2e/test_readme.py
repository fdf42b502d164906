"""What users copy works on a real cluster: the README's manifest and an example's Dockerfile.
The tests share a cluster, whose node takes minutes to unpack torch."""

import shutil

import pytest
import yaml

from devcluster import cluster, stack
from devcluster.layout import Layout
from fedoperator.api.field_types import parse_quantity
from tests.support import docs, e2e
from tests.support.e2e import NAMESPACE
from tests.support.readme import measure_loss, shrink_manifest, write_inputs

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
    """The only node of a cluster with the chart."""
    context = tmp_path_factory.mktemp("operator")
    (context / "Dockerfile").write_text(IMPATIENT)
    with cluster.temporary(Layout()):
        repository, digest = stack.load_on_controller(context).split("@")
        operator = f"--set=image.repository={repository},image.digest={digest}"
        recipes = f"--set=trainingPods.recipesImage={stack.load_recipes()}"
        stack.make_namespace(NAMESPACE)
        e2e.helm("install", str(stack.CHART), operator, recipes, "--wait")
        yield cluster.list_nodes()[0]


def test_the_image_of_the_recipes_has_the_compiled_kernel(node):
    image = f"--image={stack.load_recipes()}"
    stack.kubectl("run", "kernel", image, "--restart=Never", "--", "python", "-c", CHECK_KERNEL)

    def read_phase() -> str:
        return stack.read("/api/v1/namespaces/default/pods/kernel")["status"]["phase"]

    e2e.wait_until("its end", lambda: read_phase() in ("Succeeded", "Failed"), seconds=900, pause=2)
    assert read_phase() == "Succeeded", stack.kubectl("logs", "kernel")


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
