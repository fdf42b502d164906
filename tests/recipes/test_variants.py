"""A consortium tries three variants, compares them, rolls the winner back and hands on its
predictions, without editing a file."""

import csv
import re
from pathlib import Path

import openpyxl
import pytest

from fedoperator.cli.main import main
from fedoperator.runtime.run_directory import RunDir
from tests.support.recipes.classifier import save_base
from tests.support.sealing_commands import ended

pytestmark = [pytest.mark.processes, pytest.mark.thorough]

WORDS = {"+ve": "w10", "-ve": "w20"}
RATES = {"frozen": "1e-9", "slow": "1e-8", "fast": "0.05"}


def write_table(name, rows):
    with open(name, "w", newline="") as file:
        csv.writer(file).writerows(rows)


def test_from_variants_to_exact_predictions_of_an_earlier_round(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    save_base(Path("base"))
    for member, numbers in (("north", range(40, 70)), ("south", range(70, 90))):
        notes = [(f"{w} " * 5 + f"w{n}", label) for n in numbers for label, w in WORDS.items()]
        write_table(f"{member}.csv", [("Note", "Result"), *notes])
    files, columns = ("north.csv", "south.csv"), ("--text=Note", "--label=Result")
    length = ("--rounds=4", "--steps=5", "--no-alone")
    assert main(["init", *files, *columns, *length, "--model=base", "--out=first"]) == 0
    for name, rate in RATES.items():
        flags = (f"--out=first/{name}", f"--set=recipe.learningRate={rate}")
        assert ended(tmp_path, "run", "first/federation.yaml", *flags)[0] == 0

    capsys.readouterr()
    assert main(["diff", *(f"first/{name}" for name in RATES)]) == 3
    losses = capsys.readouterr().out.partition("\nLOSS ")[2]
    for member in ("north", "south"):
        _, *scores = map(float, re.search(f"^{member} (.*)", losses, re.MULTILINE)[1].split())
        assert scores[2] < min(scores[:2])

    assert main(["init", *files, "--from=first/fast", "--round=1", "--out=second"]) == 0
    assert ended(tmp_path, "run", "second/federation.yaml", "--out=second/out")[0] == 0
    (chosen,) = Path("first/fast/exchange").glob("*/global/1/1/model.safetensors")
    (start,) = Path("second/out/exchange").glob("*/global/0/1/model.safetensors")
    assert start.read_bytes() == chosen.read_bytes()
    assert RunDir(Path("second/out")).read_training().spec.recipe.learning_rate == 0.05

    expected = [
        ("Sample", "Phone", "Note", "prediction"),
        ("-x7Qa", "+1-202-555-0100", "w10 " * 5 + "w95", "+ve"),
        ("007", "- none; -ve", "w20 " * 5 + "w96", "-ve"),
    ]
    write_table("new.csv", [row[:3] for row in expected])
    for out in ("predicted.xlsx", "predicted.csv"):
        assert main(["predict", "second/out", "new.csv", "--base=base", f"--out={out}"]) == 0
    assert [row[:4] for row in openpyxl.load_workbook("predicted.xlsx").active.values] == expected
    with open("predicted.csv", newline="", encoding="utf-8") as file:
        found = [tuple(row[name] for name in expected[0]) for row in csv.DictReader(file)]
    assert found == expected[1:]
