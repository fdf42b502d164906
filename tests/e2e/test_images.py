"""The image `recipes` trains on images, checks for repeated records, and writes spec.output."""

import json
from pathlib import Path

import pytest

from devcluster import stack
from tests.support.e2e import create_claim, fedtrain, find_folder, reaches
from tests.support.recipes.images import save_vision_model, write_colors, write_records

pytestmark = [pytest.mark.cluster, pytest.mark.release]


def test_a_model_that_sees_is_trained_checked_and_merged(installed, tmp_path):
    save_vision_model(tmp_path / "base", "qwen3_vl")
    for name, count in (("train", 16), ("test", 12)):
        colors = write_colors(tmp_path / "north", name, count)
        reports = [
            {"image": Path(one["images"][0]).name, "completion": one["messages"][-1]["content"]}
            for one in colors
        ]
        write_records(tmp_path / "north" / f"{name}.jsonl", reports)
    data = {"files": ["train.jsonl"], "testFiles": ["test.jsonl"], "imageFolder": "scans"}
    create_claim("seeing-models")
    recipe = {"name": "SFT", "images": True, "imageSize": 32, "maxNewTokens": 3, "steps": 4}
    spec = {
        "rounds": 1,
        "pods": "Resident",
        "model": {"base": {"claimName": "seeing-base"}},
        "recipe": recipe | {"data": data},
        "adapters": {"rank": 4},
        "trainer": {"image": stack.load_recipes()},
        "evaluation": {"memorization": {}},
        "participants": [{"name": "north", "data": {"claimName": "seeing-north"}}],
        "exchange": {"size": "1Gi", "accessModes": ["ReadWriteOnce"]},
        "output": {"claimName": "seeing-models", "merge": True},
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    file = tmp_path / "federation.yaml"
    file.write_text(json.dumps(about | {"metadata": {"name": "seeing"}, "spec": spec}))
    claims = (f"--claim=seeing-{name}={tmp_path / name}" for name in ("base", "north"))
    fedtrain("apply", file, *claims)

    status = reaches("seeing", "Succeeded")
    assert status["metrics"]["memorization_records"] == 16
    assert status["evaluations"][0]["metrics"]["memorization_repeated"] == 0
    export = find_folder("seeing-models") / "seeing"
    processor = json.loads((export / "processor_config.json").read_text())
    assert processor["image_processor"]["size"]["longest_edge"] == 32**2
    card = (export / "README.md").read_text()
    assert "1 participant looked for long repeated passages in a sample" in card
    assert "its darkest pixel became 0" in card
