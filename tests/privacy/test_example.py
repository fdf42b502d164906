"""examples/06-private learns within its privacy budget, which stops both attacks of attack.py."""

import importlib.util
import json
import os
import shutil
import statistics
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from torch import nn

from fedtrain.privacy import ledger
from tests.support.docs import DOCS, blocks, find_script_warnings, forbid_script_warnings
from tests.support.participant.exchange import Exchange, Federation

EXAMPLE = Path(__file__).parents[2] / "examples" / "06-private"


def run(folder: Path, **changes) -> dict:
    """Run examples/06-private in `folder` with `changes` to its spec; return the final status."""
    document = yaml.safe_load((EXAMPLE / "federation.yaml").read_text())
    document["spec"] |= changes
    shutil.copy(EXAMPLE / "train.py", folder)
    (folder / "federation.yaml").write_text(yaml.safe_dump(document))
    command = [sys.executable, "-m", "fedoperator.cli.main", "run", folder / "federation.yaml"]
    ended = subprocess.run(
        [*command, "--out", folder / "out"], capture_output=True, text=True, timeout=600
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    logs = "".join(file.read_text() for file in (folder / "out").rglob("*.log"))
    assert logs
    assert not find_script_warnings(logs)
    return yaml.safe_load((folder / "out" / "status.yaml").read_text())


@pytest.mark.promise
@pytest.mark.processes
def test_a_hospital_learns_and_writes_down_what_its_patients_spent(tmp_path):
    document = yaml.safe_load((EXAMPLE / "federation.yaml").read_text())
    one = document["spec"]["participants"][:1]
    status = run(tmp_path, rounds=2, participants=one, quorum={"minimum": 1})
    assert status["phase"] == "Succeeded"
    assert status["metrics"]["accuracy"] > 0.3  # random guesses have an accuracy of 0.1
    known = ledger.read(tmp_path / "out" / "scratch" / "hospital-a")
    assert [line.round for line in known.lines] == [1, 2]
    (receipt,) = tmp_path.glob("out/exchange/*/updates/hospital-a/2/1/receipt.json")
    assert json.loads(receipt.read_text())["epsilon"] == known.epsilon(1e-5) < 3


@pytest.fixture
def attacks(monkeypatch):
    """The module attack.py, which sets the environment and the excepthook of its process."""
    monkeypatch.setattr(os, "environ", dict(os.environ))
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)
    found = importlib.util.spec_from_file_location("attack", EXAMPLE / "attack.py")
    module = importlib.util.module_from_spec(found)
    found.loader.exec_module(module)
    return module


@pytest.mark.promise
@pytest.mark.thorough
def test_the_budget_hides_images_and_patients_that_are_found_without_it(attacks, tmp_path):
    hospital = attacks.Hospital(tmp_path)
    correlation, auc = attacks.attack(hospital, None, times=2)
    assert correlation > 0.95
    assert auc == 1
    correlation, auc = attacks.attack(hospital, attacks.BUDGET, times=25)
    assert correlation < 0.4
    assert auc < 0.9  # with 25 attacks, the AUC exceeds 0.9 by chance in one of 200,000 runs


def test_the_script_of_the_manual_trains_within_a_budget(tmp_path, monkeypatch):
    page = DOCS / "reference" / "private-loops.md"
    whole = (text for _, text in blocks(page, "python") if "rounds(" in text)
    (script,) = (text for text in whole if "rnd.train_privately" in text)
    federation = Federation(Exchange(tmp_path), tmp_path, monkeypatch)
    federation.begin(nn.Linear(4, 1))
    budget = {"epsilon": 3, "delta": 1e-5, "rounds": 3}
    task = federation.exchange.train(budget=budget)
    federation.perform(task)
    forbid_script_warnings(monkeypatch)
    exec(script, {})
    receipt = federation.exchange.receipt(task)
    assert receipt.samples == 300  # `samples` counts patients, not records
    assert 0 < receipt.epsilon < 3
    # The checks of a script compare two rounds.
    federation.perform(federation.exchange.train(round=2, budget=budget))
    exec(script, {})


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.parametrize(("epsilon", "accuracy"), [(3, 0.80), (8, 0.88)])
def test_five_runs_reach_their_accuracy(epsilon, accuracy, tmp_path):
    reached = []
    for number in range(5):
        folder = tmp_path / str(number)
        folder.mkdir()
        status = run(folder, privacy={"budget": {"epsilon": epsilon, "delta": 1e-5}})
        reached.append(status["metrics"]["accuracy"])
    assert statistics.median(reached) >= accuracy, reached
