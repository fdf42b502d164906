"""Runs TextClassification with `fedtrain run`, and scores its export with scikit-learn."""

import json
import os
import re
import subprocess
import sys

import pytest
import yaml
from sklearn import metrics
from sklearn.preprocessing import MultiLabelBinarizer

from fedtrain.contract import RECIPE_FILE
from tests.support.docs import ROOT
from tests.support.recipes.classifier import an_encoder, make_rows, save_base, write_table

pytestmark = [pytest.mark.processes, pytest.mark.release]

LABELS = [f"w{n}" for n in range(10, 87)]
PREDICT = """
import json, sys
multi_label, texts = json.load(sys.stdin)
if "classify" in globals():
    rows = classify(texts, truncation=True, top_k=None)
    found = [{one["label"]: one["score"] - 0.5 for one in row} for row in rows]
else:
    found = [dict(zip(labels, row.tolist())) for row in model.encode(texts)]
several = [[label for label in row if row[label] > 0] for row in found]
print(json.dumps(several if multi_label else [[max(row, key=row.get)] for row in found]))
"""


def fedtrain(*words, code=0):
    command = [sys.executable, "-m", "fedoperator.cli", *map(str, words)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert ended.returncode == code, ended.stdout + ended.stderr
    return ended.stderr


def train(folder, recipe, fields):
    """Train two unequal participants, and return all test records and the reported metrics."""
    save_base(folder / "base")
    tests, multi_label = [], recipe.get("multiLabel", False)
    for seed, (name, count, own) in enumerate([("a", 400, LABELS[:50]), ("b", 100, LABELS[40:-1])]):
        rows = make_rows(count, own, seed=seed, multi_label=multi_label)
        write_table(folder / name / "train.csv", rows)
        write_table(folder / name / "test.csv", rows[: count // 4])
        tests += rows[: count // 4]
    data = {"files": ["train.csv"], "testFiles": ["test.csv"]}
    recipe = {"name": "TextClassification", "labels": LABELS, "data": data} | recipe
    spec = {
        "rounds": 2,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": recipe | {"epochs": 4, "batchSize": 32, "learningRate": 0.02, "maxLength": 16},
        "evaluation": {"by": "Participants", "every": 2},
        "participants": [{"name": name, "data": {"claimName": name}} for name in "ab"],
    }
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = kind | {"metadata": {"name": "tiny"}, "spec": spec | fields}
    (folder / "federation.yaml").write_text(yaml.safe_dump(document))
    claims = [f"--claim={name}={folder / name}" for name in ("base", "a", "b")]
    fedtrain("run", folder / "federation.yaml", "--out", folder / "out", *claims)
    logs = "".join(path.read_text() for path in (folder / "out" / "logs").iterdir())
    assert "nanobind" not in logs, "Triton reports objects that are still frozen at exit as leaks"
    return tests, yaml.safe_load((folder / "out" / "status.yaml").read_text())["metrics"]


def predict(export, texts, multi_label):
    (code,) = re.findall(r"```python\n(.*?)```", (export / "README.md").read_text(), re.S)
    ended = subprocess.run(
        [sys.executable, "-c", code + PREDICT],
        cwd=export,
        input=json.dumps([multi_label, texts]),
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert ended.returncode == 0, ended.stderr
    return json.loads(ended.stdout.splitlines()[-1])


@pytest.mark.parametrize(
    ("recipe", "fields"),
    [
        pytest.param({}, {}, id="all weights"),
        pytest.param({"freezeBase": True, "multiLabel": True}, {}, id="frozen, several labels"),
        pytest.param({"multiLabel": True}, {"adapters": {"rank": 8}}, id="lora"),
        pytest.param(
            {"freezeBase": True},
            {"trainer": {"processesPerNode": 2}, "compression": {"codec": "Int8"}},
            id="frozen, two ranks, compressed",
        ),
    ],
)
@pytest.mark.usefixtures("in_float32")
def test_the_scores_are_those_of_the_export_on_all_test_files(tmp_path, recipe, fields):
    tests, reported = train(tmp_path, recipe, fields)
    fedtrain("export", tmp_path / "out", tmp_path / "model", "--base", tmp_path / "base")
    write_table(tmp_path / "all.csv", tests)
    printed = fedtrain("predict", tmp_path / "out", tmp_path / "all.csv")
    assert f" macro_f1 {reported['macro_f1']:.4g} " in printed
    assert f"micro_f1 {reported['micro_f1']:.4g}" in printed
    assert RECIPE_FILE in os.listdir(tmp_path / "model")
    multi_label = recipe.get("multiLabel", False)
    predicted = predict(tmp_path / "model", [text for text, _ in tests], multi_label)
    true = [own for _, own in tests]
    if multi_label:
        true, predicted = map(MultiLabelBinarizer(classes=LABELS).fit_transform, (true, predicted))
    else:
        true, predicted = ([label for (label,) in rows] for rows in (true, predicted))
    scores = {
        average: metrics.precision_recall_fscore_support(
            true, predicted, average=average, zero_division=0
        )
        for average in ("micro", "macro")
    }
    precision, recall, *_ = scores["micro" if multi_label else "macro"]
    expected = {"accuracy": metrics.accuracy_score(true, predicted), "precision": precision}
    expected |= {"recall": recall, "micro_f1": scores["micro"][2], "macro_f1": scores["macro"][2]}
    assert 0 < expected["micro_f1"] < 1
    assert {name: reported[name] for name in expected} == pytest.approx(expected, abs=1e-5)
    if recipe.get("freezeBase"):
        save_base(tmp_path / "other", an_encoder(initializer_range=0.1))
        words = tmp_path / "out", tmp_path / "wrong", "--base", tmp_path / "other"
        assert "as in training" in fedtrain("export", *words, code=1)


def test_in_the_example_the_hospitals_gain(tmp_path):
    prepare = [sys.executable, ROOT / "examples/02-lora-llm/prepare.py", tmp_path]
    subprocess.run(prepare, check=True, timeout=120)
    flags = "--text=diagnosis", "--label=specialty", "--split-by=hospital", f"--out={tmp_path}"
    fedtrain("init", tmp_path / "train.csv", "--test", tmp_path / "test.csv", *flags)
    fedtrain("run", tmp_path / "federation.yaml", "--out", tmp_path / "out")
    fedtrain("export", tmp_path / "out", tmp_path / "model")
    mean = yaml.safe_load((tmp_path / "out/status.yaml").read_text())["baselines"]["mean"]
    assert mean["together"]["accuracy"] > max(0.8, mean["alone"]["accuracy"] + 0.05)
    assert predict(tmp_path / "model", ["Acute bronchitis"], False) == [["pulmonology"]]
