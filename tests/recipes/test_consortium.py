"""Three members get from their own exports to predictions, and through a second training with a
new label and a new member, without editing a manifest."""

import csv
import io
import json
import random
import subprocess
from pathlib import Path

import numpy as np
import openpyxl
import pytest
from safetensors.numpy import load_file

from fedoperator.runtime.run_directory import RunDir
from tests.support.recipes.classifier import save_base
from tests.support.sealing_commands import command

pytestmark = pytest.mark.processes

WORDS = {"card_arrival": "w10", "top_up_failed": "w20", "ask_refund": "w30"}
"""The word by which the tiny base model can recognize each label."""
*OLD, NEW = WORDS
EXPORTS = {
    "north.csv": (("Message", "Queue"), str),
    "south.xlsx": (("Customer text", "Category"), lambda label: label.replace("_", " ").title()),
    "west.jsonl": (("body", "intent"), lambda label: label.upper().replace("_", "-")),
    "east.csv": (("text", "label"), str),
}


def make_tickets(labels, count, seed):
    rng = random.Random(seed)
    return [
        (f"{WORDS[label]} " * 5 + " ".join(f"w{n}" for n in rng.sample(range(40, 100), 3)), label)
        for label in labels
        for _ in range(count)
    ]


def export(path, tickets):
    header, spell = EXPORTS[path.name]
    rows = [(text, spell(label)) for text, label in tickets]
    path.parent.mkdir(exist_ok=True)
    if path.suffix == ".xlsx":
        book = openpyxl.Workbook()
        for row in [header, *rows]:
            book.active.append(row)
        book.save(path)
    elif path.suffix == ".jsonl":
        path.write_text("".join(json.dumps(dict(zip(header, r, strict=True))) + "\n" for r in rows))
    else:
        with path.open("w", newline="") as file:
            csv.writer(file).writerows([header, *rows])


def fedtrain(*words):
    done = subprocess.run(command(*words), capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def predict(out, labels):
    export(Path("new/north.csv"), make_tickets(labels, 1, "new"))
    printed = fedtrain("predict", out, "new/north.csv", "--base=base")
    return [row["prediction"] for row in csv.DictReader(io.StringIO(printed))]


def compute_logits(file):
    """Of each label, for some features of the frozen encoder."""
    head, config = load_file(file), json.loads(file.with_name("base_config.json").read_text())
    features = np.random.default_rng(0).normal(size=(4, len(head["center"]))) - head["center"]
    rows = zip(config["id2label"].values(), head["linear.weight"], head["linear.bias"], strict=True)
    return {label: features @ weight + bias for label, weight, bias in rows}


def read_texts(project, side):
    paths = Path(project).glob(f"data/*/{side}.jsonl")
    return {json.loads(one)["Message"] for path in paths for one in path.read_text().splitlines()}


def test_from_three_exports_through_a_second_training(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    save_base(tmp_path / "base")
    first = {name: make_tickets(OLD, 15, name) for name in list(EXPORTS)[:3]}
    for name, tickets in first.items():
        export(Path("q1", name), tickets)
    for name in EXPORTS:
        export(Path("q2", name), make_tickets(WORDS, 12, f"later {name}") + first.get(name, []))

    columns = [EXPORTS[name][0] for name in first]
    flags = [flag for text, label in columns for flag in (f"--text={text}", f"--label={label}")]
    fedtrain("init", "q1", *flags, "--model=base", "--rounds=2", "--no-alone", "--out=first")
    fedtrain("run", "first/federation.yaml", "--out=first/out")
    assert predict("first/out", OLD) == OLD

    fedtrain("init", "q2", "--from=first", "--out=second")
    fedtrain("run", "second/federation.yaml", "--out=second/out")
    assert predict("second/out", WORDS) == [*OLD, NEW]
    assert not read_texts("second", "test") & read_texts("first", "train")

    second = RunDir(tmp_path / "second/out").read_training()
    assert list(second.spec.by_name) == ["east", "north", "south", "west"]
    before = compute_logits(Path("first/out/exchange", second.status.earlier.model.path))
    (start,) = Path("second/out/exchange").glob("*/global/0/1/model.safetensors")
    after = compute_logits(start)
    assert list(after) == [*OLD, NEW]
    np.testing.assert_equal({label: after[label] for label in OLD}, before)
