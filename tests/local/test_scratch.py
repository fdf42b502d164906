"""`fedtrain run --claim` gives a participant a scratch and a ledger that outlive the run."""

from pathlib import Path

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.runtime import scratch
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedtrain.privacy import ledger
from tests.support.privacy.ledger_entries import LINE

SPEC = TrainingSpec.model_validate(
    {
        "rounds": 1,
        "privacy": {"budget": {"epsilon": 3, "delta": 1e-5}},
        "trainer": {"command": ["python", "train.py"]},
        "participants": [{"name": "north", "scratch": {"claimName": "ours"}}],
        "exchange": {"size": "1Gi"},
    }
)


def machine(out: Path, **claims: Path) -> Machine:
    return Machine(folder=RunDir(out), scripts=out, claims=claims)


def made(on: Machine) -> Path:
    assert list(on.find_problems(SPEC)) == []
    return scratch.create(on.folder, "north", SPEC.participants[0].scratch, on.claims)


def is_called_new(on: Machine) -> bool:
    return any("new privacy ledger" in remark for remark in on.find_warnings(SPEC))


@pytest.fixture
def claim(tmp_path: Path) -> Path:
    (tmp_path / "claim").mkdir()
    return tmp_path / "claim"


@pytest.mark.promise
def test_runs_with_one_claim_share_a_ledger_and_a_new_ledger_is_announced(
    tmp_path: Path, claim: Path
) -> None:
    first, second = (machine(tmp_path / out, ours=claim) for out in ("first", "second"))
    assert is_called_new(first)
    ledger.record(made(first), LINE)
    assert not is_called_new(second)
    assert ledger.read(made(second)).lines == (LINE,)
    assert is_called_new(machine(tmp_path / "third"))


def test_a_run_keeps_its_scratch_if_the_option_is_left_out(tmp_path: Path, claim: Path) -> None:
    (made(machine(tmp_path / "out", ours=claim)) / "opened").mkdir()
    assert (made(machine(tmp_path / "out")) / "opened").exists()
    claim.rename(tmp_path / "moved")
    assert len(list(machine(tmp_path / "out").find_problems(SPEC))) == 1


def test_a_claim_cannot_replace_a_scratch_that_is_in_use(tmp_path: Path, claim: Path) -> None:
    (made(machine(tmp_path / "out")) / "opened").mkdir()
    (refusal,) = machine(tmp_path / "out", ours=claim).find_problems(SPEC)
    assert refusal.startswith("--claim: ")


def test_a_limit_that_no_participant_would_read_is_not_passed_over(tmp_path: Path) -> None:
    ledger.set_limit(tmp_path / "scratch" / "nort", 1, 1e-5)
    assert any("nort has no effect" in remark for remark in machine(tmp_path).find_warnings(SPEC))
    ledger.set_limit(tmp_path / "scratch", 1, 1e-5)
    assert len(list(machine(tmp_path).find_problems(SPEC))) == 1
