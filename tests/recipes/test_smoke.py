"""Each recipe trains a tiny model with `fedtrain run`, and `fedtrain predict` then applies it."""

import json
import shutil
import subprocess
import sys

import pytest
import yaml

from fedtrain.contract import RECIPES
from tests.support.recipes import classifier, sft, tagging

pytestmark = [pytest.mark.processes, pytest.mark.smoke]


def prepare_answers(base, file):
    sft.a_model().save_pretrained(base)
    sft.a_tokenizer().save_pretrained(base)
    rows = [{"prompt": f"w{5 + n}", "completion": f"w{21 + n % 2}"} for n in range(8)]
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {"maxNewTokens": 3}


def prepare_labels(base, file):
    classifier.save_base(base)
    labels = ["w10", "w11", "w12"]
    rows = [
        {"text": text, "label": own[0]} for text, own in classifier.make_rows(24, labels, seed=1)
    ]
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {"labels": labels}


def prepare_entities(base, file):
    tagging.save_base(base, "wordpiece")
    tagging.write_notes(file, tagging.make_notes(8, seed=1))
    return {"labels": tagging.LABELS, "maxLength": 20}


PREPARE = {
    "SFT": prepare_answers,
    "TextClassification": prepare_labels,
    "TokenClassification": prepare_entities,
}
"""Each writes a base model and some records, and returns the recipe's own settings."""


def fedtrain(folder, *words):
    command = [sys.executable, "-m", "fedoperator.cli", *words]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended


@pytest.mark.parametrize("name", RECIPES)
def test_a_recipe_learns_and_its_model_predicts(name, tmp_path):
    (records := tmp_path / "data/records.jsonl").parent.mkdir()
    own = PREPARE[name](tmp_path / "base", records)
    shutil.copy(records, records.with_name("copy.jsonl"))  # so few steps only learn by heart
    data = {"files": [records.name], "testFiles": ["copy.jsonl"]}
    spec = {
        "rounds": 2,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": {"name": name, "data": data, "steps": 5, "learningRate": 0.005, **own},
        "adapters": {"rank": 4},
        "evaluation": {"baselines": ["Initial"]},
        "participants": [{"name": one, "data": {"claimName": "data"}} for one in ("a", "b")],
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = about | {"metadata": {"name": "tiny"}, "spec": spec}
    (tmp_path / "federation.yaml").write_text(yaml.safe_dump(document))

    claims = ("--claim=base=base", "--claim=data=data")
    ran = fedtrain(tmp_path, "run", "federation.yaml", "--out=out", *claims)
    assert "round 2/2  accepted 2/2" in ran.stdout
    scores = yaml.safe_load((tmp_path / "out/status.yaml").read_text())["baselines"]["mean"]
    assert scores["together"]["loss"] < scores["initial"]["loss"]

    predicted = fedtrain(tmp_path, "predict", "out", records, "--base=base").stdout.splitlines()
    assert len(predicted) == len(records.read_text().splitlines())
    assert all(json.loads(line)["prediction"] is not None for line in predicted)
