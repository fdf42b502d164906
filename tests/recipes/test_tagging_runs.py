"""Runs TokenClassification with `fedtrain run`, and opens the export as its card says."""

import csv
import json
import re
import subprocess
import sys

import pytest
import yaml

from tests.support.docs import ROOT
from tests.support.recipes.tagging import (
    LABELS,
    make_notes,
    save_base,
    score_with_seqeval,
    write_notes,
)
from tests.support.tiers import for_release

pytestmark = [for_release, pytest.mark.processes]

EXAMPLE = ROOT / "examples/08-tag"


def python(folder, *words):
    command = [sys.executable, *map(str, words)]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=900)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def run_and_export(folder, file, claims, *options):
    """Return the reported metrics; the export is in `folder`/model."""
    words = [f"--claim={name}={name}" for name in claims]
    python(folder, "-m", "fedoperator.cli", "run", file, "--out=out", "--jobs=3", *words)
    python(folder, "-m", "fedoperator.cli", "export", "out", "model", *options)
    return yaml.safe_load((folder / "out/status.yaml").read_text())["metrics"]


def tag_as_the_card_says(folder, notes):
    card = (folder / "model/README.md").read_text()
    (code,) = [
        code for code in re.findall(r"```python\n(.*?)```", card, re.S) if "pipeline" in code
    ]
    code += f"\nimport json\nprint(json.dumps(tag({[n['text'] for n in notes]!r}), default=str))"
    return json.loads(python(folder / "model", "-c", code).splitlines()[-1])


def write_training(folder, **fields):
    recipe = {
        "name": "TokenClassification",
        "labels": LABELS,
        "learningRate": 0.01,
        "maxLength": 20,
    }
    spec = {
        "rounds": 1,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": recipe | {"data": {"files": ["train.*"], "testFiles": ["test.*"]}, "steps": 40},
        "evaluation": {"by": "Participants"},
        "participants": [
            {"name": name, "data": {"claimName": name}} for name in ("north", "south")
        ],
    }
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = kind | {"metadata": {"name": "tiny"}, "spec": spec | fields}
    (folder / "federation.yaml").write_text(yaml.safe_dump(document))


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("wordpiece", {}),
        ("bytes", {"adapters": {"aggregation": "Product", "rank": 4}}),
        ("sentencepiece", {"trainer": {"processesPerNode": 2}}),
    ],
)
@pytest.mark.usefixtures("in_float32")
def test_the_reported_scores_are_seqevals_for_the_export_on_all_test_files(tmp_path, kind, fields):
    save_base(tmp_path / "base", kind)
    tests = {"north": make_notes(19, seed=1), "south": make_notes(3, seed=2)[1:]}
    for size, (name, notes) in zip((30, 8), tests.items(), strict=True):
        write_notes(tmp_path / name / "train.jsonl", make_notes(size, seed=size))
        write_notes(tmp_path / name / "test.jsonl", notes)
    write_training(tmp_path, **fields)
    merge = ["--merge", "--base=base"] if "adapters" in fields else []
    metrics = run_and_export(tmp_path, "federation.yaml", ["base", *tests], *merge)

    notes = tests["north"] + tests["south"]
    expected = score_with_seqeval(notes, tag_as_the_card_says(tmp_path, notes))
    assert 0 < expected["micro_f1"] < 1
    assert {name: metrics[name] for name in expected} == pytest.approx(expected, abs=1e-6)


@pytest.mark.usefixtures("in_float32")
def test_a_pretrained_tagger_is_evaluated_with_its_own_head(tmp_path):
    text = "Wolfgang Mozart left Salzburg and never worked for Siemens or UNESCO. " * 50
    names = {"Wolfgang Mozart": "PER", "Salzburg": "LOC", "Siemens": "ORG", "UNESCO": "ORG"}
    spans = [
        {"start": found.start(), "end": found.end(), "label": names[found[0]]}
        for found in re.finditer("|".join(names), text)
    ]
    notes = [{"text": text, "spans": spans}, {"text": text[:69], "spans": spans[:4]}]
    write_notes(tmp_path / "north/test.jsonl", notes)
    write_training(
        tmp_path,
        rounds=0,
        model={"base": {"hub": "dslim/bert-base-NER"}},
        recipe={
            "name": "TokenClassification",
            "labels": ["PER", "ORG", "LOC", "MISC"],
            "data": {"testFiles": ["test.*"]},
        },
        participants=[{"name": "north", "data": {"claimName": "north"}}],
    )
    metrics = run_and_export(tmp_path, "federation.yaml", ["north"])
    expected = score_with_seqeval(notes, tag_as_the_card_says(tmp_path, notes))
    assert metrics["micro_f1"] == pytest.approx(expected["micro_f1"], abs=1e-6)
    assert metrics["micro_f1"] > 0.8


def test_the_example_finds_diseases_and_drugs_that_no_hospital_has_seen(tmp_path):
    python(tmp_path, EXAMPLE / "prepare.py", ".")
    metrics = run_and_export(tmp_path, EXAMPLE / "federation.yaml", ["north", "south", "west"])
    assert metrics["micro_f1"] > 0.9
    printed = python(tmp_path, "-m", "fedoperator.cli", "predict", "model", "new.csv")
    (row,) = csv.DictReader(printed.splitlines())
    found = [(one["label"], one["text"]) for one in json.loads(row["prediction"])]
    assert found == [("disease", "acute pericarditis"), ("drug", "colchicine")]
