"""Which tasks refuse a table in Windows-1252 whose training states no encoding."""

import io
import json
import os
import signal
import subprocess
import sys
from dataclasses import replace

import pytest
import yaml

from benchmarks.harness.coordinator import PATHS, until
from fedoperator.runtime import processes
from fedtrain.checkpoint import round_state
from fedtrain.contract import DATA_LOG, READING, SCHEMA_FILE, TRIAL_DATA_FILE, TRIAL_ENV
from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.decoding import choose_codec
from fedtrain.recipes.data.record_types import Location
from fedtrain.recipes.prediction.question import read_question
from tests.support.privacy.hospital import BUDGET
from tests.support.recipes.sft import Site, a_model, a_tokenizer
from tests.support.releases import RELEASES, unpack_release

TABLE = "prompt;completion\r\nw5;w6\r\nw7 Größe;w8\r\nw9 café;w10\r\n".encode("cp1252")


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    site.begin()
    site.words = ["--files=a.csv", "--test-files=b.csv", "--one-record-per-patient"]
    for name in ("a.csv", "b.csv"):
        (site.data / name).write_bytes(TABLE)
    yield site
    site.exchange.stop()


def set_reading(site, reading):
    file = site.exchange.root / site.exchange.model.path / SCHEMA_FILE
    schema = json.loads(file.read_text())
    schema["history_v1"]["reading"] = reading
    file.write_text(json.dumps(schema))


def test_it_is_refused_whichever_version_has_made_the_initial_model(site):
    for attempt, reading in enumerate((7, READING), 1):
        set_reading(site, reading)
        with pytest.raises(DataError, match=r"a\.csv, line 3: .*save the file as UTF-8"):
            site.run(site.task(attempt=attempt, steps=1))


@pytest.mark.promise
def test_with_a_budget_its_owner_is_told_and_only_the_trial_refuses_it(site, capfd):
    set_reading(site, 7)
    site.run(evaluation := replace(site.exchange.evaluate(), budget=BUDGET))
    assert "UTF-8" not in "".join(capfd.readouterr()).upper()
    told = (round_state.participant_folder(evaluation) / DATA_LOG).read_text()
    assert "warning: b.csv, line 3: the text is not valid utf-8; save the file as UTF-8" in told

    site.patch.setenv(TRIAL_ENV, "1")
    trial = replace(site.task(steps=1), budget=BUDGET, unit="Samples")
    details = (site.exchange.root / trial.output).with_name(TRIAL_DATA_FILE)
    details.parent.mkdir(parents=True, exist_ok=True)
    with pytest.raises(DataError) as refusal:
        site.run(trial)
    assert refusal.value.reason == "DataUnreadable"
    assert "a.csv, line 3" in details.read_text()


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.parametrize("has_budget", [False, True])
def test_a_training_that_0_10_began_on_it_stops_until_it_is_utf_8(tmp_path, capfd, has_budget):
    released = unpack_release(RELEASES[11], tmp_path / "released")
    a_model().save_pretrained(tmp_path / "base")
    a_tokenizer().save_pretrained(tmp_path / "base")
    (tmp_path / "north").mkdir()
    table = TABLE + "".join(f"w{n % 20} w{n // 20};w8\r\n" for n in range(200)).encode()
    for name in ("train.csv", "test.csv"):
        (tmp_path / "north" / name).write_bytes(table)
    data = {"files": ["train.csv"], "testFiles": ["test.csv"], "oneRecordPerPatient": True}
    spec = {
        "rounds": 12,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": {"name": "SFT", "data": data, "steps": 1},
        "evaluation": {"by": "Participants"},
        "participants": [{"name": "north", "data": {"claimName": "north"}}],
    }
    if has_budget:
        spec["privacy"] = {"budget": {"epsilon": 8, "delta": 1e-5}, "noise": "Local"}
        spec["participants"][0]["scratch"] = {"claimName": "scratch"}
    training = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    training |= {"metadata": {"name": "tiny"}, "spec": spec}
    (tmp_path / "tiny.yaml").write_text(yaml.safe_dump(training))

    def run(paths):
        command = [sys.executable, "-m", "fedoperator.cli", "run", "tiny.yaml", "--out=out"]
        command += ["--claim=base=base", "--claim=north=north"]
        environment = os.environ | {"PYTHONPATH": paths}
        return subprocess.Popen(command, cwd=tmp_path, env=environment, stdin=subprocess.DEVNULL)

    def read_status():
        file = tmp_path / "out/status.yaml"
        return yaml.safe_load(file.read_text()) if file.exists() else {}

    def read_ledgers():
        files = tmp_path.glob("out/**/privacy/**/*.json*")
        return {file: file.read_bytes() for file in files if file.name != "unbounded.json"}

    process = run(released)
    try:
        until(lambda: process.poll() is not None or read_status().get("round", 0) >= 2, 600)
        assert process.poll() is None
        process.send_signal(signal.SIGINT)
        process.wait(120)
        charged = read_ledgers()
        assert bool(charged) == has_budget
        capfd.readouterr()

        process = run(PATHS)
        assert process.wait(600) == (1 if has_budget else 3)
        assert "line 3: the text is not valid utf-8; save the file as" in capfd.readouterr().err
        assert read_ledgers() == charged

        for name in ("train.csv", "test.csv"):
            (tmp_path / "north" / name).write_bytes(table.decode("cp1252").encode())
        process = run(PATHS)
        assert process.wait(600) == 0
    finally:
        process.kill()
        process.wait()
        processes.kill(str(tmp_path / "out/children"))
    assert read_status()["phase"] == "Succeeded"


@pytest.mark.parametrize("text", ["患者头痛", "38 °C"])
def test_utf_8_is_refused_under_another_encoding(tmp_path, text):
    (path := tmp_path / "a.txt").write_text(text)
    options = DataOptions(files=(), encoding="gb18030")
    with pytest.raises(DataError, match="is UTF-8"):
        choose_codec(path, Location(path.name), options, [])


@pytest.mark.parametrize("written", ["utf-8", "utf-8-sig", "cp1252"])
def test_a_question_is_never_garbled_by_a_stated_encoding(monkeypatch, written):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO("Größe".encode(written))))
    if written == "utf-8":
        with pytest.raises(DataError, match="is UTF-8"):
            read_question("windows-1252")
    else:
        assert read_question("windows-1252") == "Größe"
