"""Builds the image `recipes` with another torch, by the manual's command, and trains in it."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator

import pytest

from devcluster import images, lock, stack
from fedtrain.contract import VERSION
from tests.support import docs
from tests.support.recipes.images import save_vision_model, write_colors, write_records

pytestmark = [pytest.mark.cluster, pytest.mark.release]

DOCKERFILE = """
ARG RECIPES
FROM ${RECIPES}
COPY --chown=65532:65532 . /tmp/trial
RUN cd /tmp/trial \\
 && fedtrain run federation.yaml --out out --claim base=base --claim north=north \\
 && python check.py
RUN pip check
# An image that adds packages must be able to keep this torch.
RUN pip install --dry-run --no-index --constraint /opt/fedtrain/constraints.txt peft torchvision
"""

CHECK = """
import pathlib, torch, torchvision, yaml

assert torch.__version__.startswith("2.15.0+"), torch.__version__
assert torchvision.__version__.startswith("0.29.2+"), torchvision.__version__
status = yaml.safe_load(pathlib.Path("out/status.yaml").read_text())
assert status["phase"] == "Succeeded"
before, *_, after = status["evaluations"]
assert after["metrics"]["loss"] < before["metrics"]["loss"]
"""


@pytest.fixture
def image() -> Iterator[str]:
    """The manual's image, but from pip's own index. Its gigabytes are removed afterwards."""
    blocks = docs.blocks(stack.ROOT / "docs/reference/hardware.md", "sh")
    (block,) = [text for _, text in blocks if "TORCH_INDEX=" in text]
    command = shlex.split(block.replace("\\\n", "").splitlines()[0])
    command += ["TORCH_INDEX=", "REGISTRY=localhost/fedtrain", "SUFFIX=other-torch"]
    command += [f"BUILDER={sys.executable} -m devcluster"]
    name = f"localhost/fedtrain/recipes:{VERSION}-other-torch"
    with lock.alone("images with torch", seconds=3600):
        subprocess.run(command, cwd=stack.ROOT, check=True, timeout=3600)
        yield name
        images.remove(name)


def test_a_recipe_that_needs_torchvision_learns_with_another_torch(image, tmp_path):
    save_vision_model(tmp_path / "base", "qwen3_vl")
    north = tmp_path / "north"
    for name in ("train", "test"):
        write_records(north / f"{name}.jsonl", write_colors(north, name, 12))
    recipe = {"name": "SFT", "images": True, "imageSize": 32, "steps": 4, "learningRate": 0.01}
    spec = {
        "rounds": 2,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": recipe | {"data": {"files": ["train.jsonl"], "testFiles": ["test.jsonl"]}},
        "adapters": {"rank": 4},
        "evaluation": {"by": "Participants", "baselines": ["Initial"]},
        "participants": [{"name": "north", "data": {"claimName": "north"}}],
        "exchange": {"size": "1Gi"},
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    training = about | {"metadata": {"name": "colors"}, "spec": spec}
    (tmp_path / "federation.yaml").write_text(json.dumps(training))
    (tmp_path / "check.py").write_text(CHECK)
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)

    tag = "localhost/fedtrain/on-other-torch:dev"
    # The build fails unless the checks pass.
    images.build(images.Build(tag=tag, context=tmp_path, arguments=(f"RECIPES={image}",)))
    images.remove(tag)
