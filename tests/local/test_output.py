"""`fedtrain run` writes spec.output, with the same files as `fedtrain export`."""

import json

import pytest

from fedoperator.cli import main
from fedtrain.contract import OUTPUT_RECEIPT_FILE
from tests.support.local.federation import Federation

pytestmark = pytest.mark.processes


def test_a_taken_folder_blocks_and_another_one_gets_the_files_of_an_export(tmp_path):
    federation, volume = Federation(tmp_path), tmp_path / "models"
    spec = {"pods": "Resident", "evaluation": {"baselines": ["Initial"]}, "rounds": 1}
    federation.of({"a": [], "b": ["--part", "1"]}, output={"claimName": "models"}, **spec)
    (volume / "linear").mkdir(parents=True)
    (volume / "linear" / "notes.txt").write_text("mine")
    blocked = federation.run("--claim", f"models={volume}")
    assert (blocked.returncode, "OutputExists" in blocked.stderr) == (3, True), blocked.stderr
    assert not list((federation.out / "logs").glob("*train*"))
    assert [path.name for path in volume.rglob("*")] == ["linear", "notes.txt"]

    done = federation.run()
    out = federation.out / "output" / "linear"
    assert (done.returncode, f"output: {out}" in done.stdout) == (0, True), done.stderr
    assert main.main(["export", str(federation.out), str(tmp_path / "exported")]) == 0
    exported = {path.name: path.read_bytes() for path in (tmp_path / "exported").iterdir()}
    assert b"Metric loss" in exported["README.md"]
    assert {name: (out / name).read_bytes() for name in exported} == exported

    again = federation.run("--claim", f"models={volume}", "--claim", f"modles={volume}")
    assert f"output: {volume}" not in again.stdout
    assert "no claim modles" in again.stdout + again.stderr


@pytest.mark.release
@pytest.mark.thorough
def test_a_training_without_rounds_writes_a_finished_model_in_another_way(tmp_path):
    first = Federation(tmp_path).of({"a": []}, rounds=1, output={"claimName": "models"})
    assert first.run().returncode == 0
    (tmp_path / "again").mkdir()
    spec = {"model": {"from": str(first.out)}, "output": {"claimName": "models", "dtype": "bf16"}}
    second = Federation(tmp_path / "again").of({"a": []}, rounds=0, **spec)
    done = second.run()
    assert done.returncode == 0, done.stderr
    old, new = (
        json.loads((one.out / "output/linear" / OUTPUT_RECEIPT_FILE).read_text())
        for one in (first, second)
    )
    assert (new["digest"], new["dtype"]) == (old["digest"], "bf16")
