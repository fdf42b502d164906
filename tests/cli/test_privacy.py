"""Tests how `fedtrain plan` shows a privacy budget's noise, and how `fedtrain privacy` shows the
budget that patients have spent.
"""

import dataclasses
import json
from pathlib import Path

import pytest
import yaml

from fedoperator.cli import main
from fedoperator.local import validation
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import storage
from fedtrain.privacy import accounting, ledger
from tests.support.api.mistakes.privacy import BUDGET

BUDGETED = {**BUDGET["budget"], "rounds": 50}


@pytest.fixture
def federation(tmp_path: Path) -> Path:
    document = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedTraining",
        "metadata": {"name": "sepsis"},
        "spec": {
            "rounds": 50,
            "privacy": BUDGET,
            "trainer": {"image": "sepsis", "command": ["python", "train.py"]},
            "participants": [{"name": "north", "scratch": {"claimName": "north"}}],
            "exchange": {"size": "1Gi"},
        },
    }
    file = tmp_path / "federation.yaml"
    file.write_text(yaml.safe_dump(document))
    return file


@pytest.mark.thorough
def test_a_plan_has_the_noise_that_a_participant_would_choose(federation, capsys) -> None:
    assert main.main(["plan", str(federation)]) == 0
    line = "privacy     epsilon 3 per person at delta 1e-05 over 50 rounds; "
    assert f"{line}pass --patients to compute the noise\n" in capsys.readouterr().out
    more = ["--patients", "2000", "--batch", "50"]
    assert main.main(["plan", str(federation), *more]) == 0
    private = accounting.plan(BUDGETED, 2000, 50, 1)
    noise = f"noise multiplier {private.noise:.3g}, 40 steps per round"
    assert f"{line}{noise}\n" in capsys.readouterr().out
    assert main.main(["plan", str(federation), *more, "-o", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["privacy"]["noise"] == private.noise


def test_a_plan_refuses_numbers_that_a_participant_would_refuse(federation, capsys) -> None:
    assert main.main(["plan", str(federation), "--patients", "99"]) == 1
    assert capsys.readouterr().err.startswith("99 people are too few for a privacy budget")
    document = yaml.safe_load(federation.read_text())
    del document["spec"]["privacy"]
    federation.write_text(yaml.safe_dump(document))
    assert main.main(["plan", str(federation), "--patients", "2000"]) == 1
    expected = "--patients needs a privacy budget; add spec.privacy.budget to the file\n"
    assert capsys.readouterr().err == expected


def spend(folder: Path, uid: str, *rounds: int) -> None:
    """Write a line for one attempt in each given round into the participant's privacy ledger."""
    steps = accounting.plan(BUDGETED, 2000, 64, 1)
    for number in rounds:
        line = ledger.LedgerLine(
            **{"training": "sepsis", "uid": uid, "round": number, "attempt": 1, **BUDGETED},
            patients=2000,
            batch=64,
            epochs=1,
            noise=steps.noise,
            rate=steps.rate,
            steps=steps.steps,
        )
        ledger.record(folder, line)


def test_a_ledger_is_shown_with_a_row_for_each_training(tmp_path, capsys) -> None:
    spend(tmp_path, "1a2b3c4d", 1, 2, 3, 3, 5)
    spend(tmp_path, "5e6f7a8b", 1)
    assert main.main(["privacy", "show", str(tmp_path)]) == 0
    head, first, second, note, _, total, remark = capsys.readouterr().out.splitlines()
    assert note.startswith("PEOPLE is a noisy count")
    assert head.split() == [
        *("TRAINING", "UID", "ROUNDS", "ATTEMPTS", "PEOPLE", "EPSILON", "BUDGET", "DELTA"),
    ]
    known = ledger.read(tmp_path)
    spent = known.epsilon(1e-5, "1a2b3c4d")
    *begin, epsilon, budget, delta = first.split()
    assert begin == ["sepsis", "1a2b3c4d", "1-3,", "5", "of", "50", "5", "2000"]
    assert spent <= float(epsilon) < spent + 0.01, "it is rounded up"
    assert (budget, delta) == ("3", "1e-05")
    assert second.split()[:6] == ["sepsis", "5e6f7a8b", "1", "of", "50", "1"]
    assert total.endswith("of 3 for each person, at delta 1e-05.")
    assert remark.startswith("The limit is the first training's budget")
    assert main.main(["privacy", "show", str(tmp_path), "-o", "json"]) == 0
    assert len(json.loads(capsys.readouterr().out)["lines"]) == 6


def test_a_limit_holds_for_all_trainings_together(tmp_path, capsys) -> None:
    assert main.main(["privacy", "show", str(tmp_path)]) == 1
    assert "no privacy ledger" in capsys.readouterr().err
    assert main.main(["privacy", "limit", "0.5", "--claim", "--folder", str(tmp_path)]) == 0
    told = "All trainings together have spent epsilon 0.00 of 0.5 for each person, at delta 1e-05."
    assert capsys.readouterr().out == f"{told}\n"
    with pytest.raises(ledger.BudgetSpentError, match="the limit for all trainings"):
        spend(tmp_path, "1a2b3c4d", 1, 2, 3, 4)


def test_a_wrong_folder_or_limit_writes_nothing(tmp_path, capsys) -> None:
    for epsilon, folder, sentence in (
        ("8", tmp_path / "none", "none is not a directory"),
        ("8", tmp_path / "site" / "scratch", "start the agent once"),
        ("0", tmp_path, "the limit was not written: epsilon is 0.0; it must be a number above 0"),
    ):
        assert main.main(["privacy", "limit", epsilon, "--claim", "--folder", str(folder)]) == 1
        assert sentence in capsys.readouterr().err
    assert not list(tmp_path.iterdir())
    (tmp_path / "privacy").mkdir()
    (tmp_path / "privacy" / "ledger.json").write_text("{")
    assert main.main(["privacy", "show", str(tmp_path)]) == 1
    assert "ledger.json is damaged" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("name", "is_read"),
    [
        *(
            (name, True)
            for name in ("agent/scratch", "agent/scratch/any", "agent/ledgers/children")
        ),
        *((name, True) for name in ("run/scratch/north", "new/scratch", "new/scratch/north")),
        *((name, False) for name in ("agent/logs", "agent/ledgers", "elsewhere")),
        *((name, False) for name in ("agent/ledgers/default", "agent/scratch/any/deeper")),
        *((name, False) for name in ("run", "run/scratch", "run/scratch/nort", "scratch")),
    ],
)
def test_a_limit_is_refused_where_no_training_would_read_it(
    federation, tmp_path, name, is_read
) -> None:
    agent, run = RunDir(tmp_path / "agent"), RunDir(tmp_path / "run")
    with agent.lock(), run.lock():
        storage.prepare(agent)
        run.write_training(
            validation.validate_training(yaml.safe_load(federation.read_text()), None)
        )
    folder = tmp_path / name
    folder.mkdir(parents=True, exist_ok=True)
    assert main.main(["privacy", "limit", "1", "--folder", str(folder)]) == (0 if is_read else 1)
    assert (folder / "privacy" / "limit.json").exists() == is_read


def test_counting_the_patients_is_shown_as_spent(tmp_path, capsys) -> None:
    count = ledger.PatientCount(
        training="sepsis", uid="1a2b3c4d", epsilon=3.0, delta=1e-5, patients=9, noise=7.0, time="1"
    )
    known = ledger.update(tmp_path, lambda new: dataclasses.replace(new, counts=(count,)))
    assert main.main(["privacy", "show", str(tmp_path)]) == 0
    total = capsys.readouterr().out.splitlines()[-1]
    assert f"epsilon {ledger.format_epsilon(known.epsilon(1e-5))}" in total


@pytest.mark.parametrize(("limit", "is_reached"), [("0.1", True), ("8", False)])
def test_a_limit_below_what_is_spent_says_so(tmp_path, capsys, limit, is_reached) -> None:
    spend(tmp_path, "1a2b3c4d", 1)
    assert main.main(["privacy", "limit", limit, "--folder", str(tmp_path)]) == 0
    assert ("No further work" in capsys.readouterr().out) == is_reached


def test_an_allowed_training_without_a_budget_has_one_row(tmp_path, capsys) -> None:
    ledger.mark_site(tmp_path)
    (tmp_path / "north").mkdir()
    ledger.update(tmp_path, lambda known: known.with_unbounded("1a2b3c4d", allowed=True))
    ledger.update(tmp_path / "north", lambda known: known.with_unbounded("1a2b3c4d", training="ct"))
    assert main.main(["privacy", "show", str(tmp_path)]) == 0
    (row,) = (line for line in capsys.readouterr().out.splitlines() if "1a2b3c4d" in line)
    assert row.startswith("ct")
    assert "allowed" in row
