"""A second local training counts the epsilon of the first, or says that it does not."""

import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.api.status import EarlierTraining, GlobalModel, TrainingStatus
from fedoperator.cli.main import main
from fedoperator.common.errors import UsageError
from fedoperator.local import ledgers
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedtrain.privacy import ledger
from tests.support.failing_disk import fail_to_inspect
from tests.support.local.federation import Federation
from tests.support.privacy.ledger_entries import LINE
from tests.support.rounds.simulator import a_training

PRIVACY = {"budget": {"epsilon": 3, "delta": 1e-5}}
MODEL = GlobalModel(round=1, path="a/global/1/1/model.safetensors", digest=f"blake3:{'a' * 64}")
SCRIPT = """
import torch
from fedtrain import rounds

data = torch.utils.data.TensorDataset(torch.randn(400, 3), torch.randn(400, 1))
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
loss = lambda model, record: (model(record[0]) - record[1]).square().mean()
for rnd in rounds(model, optimizer=optimizer):
    rnd.train_privately(model, optimizer, data, loss=loss, patients=None, batch=40)
    rnd.submit(samples=400)
"""


class Run:
    """A private training of one participant in the folder `uid`, without any process."""

    def __init__(
        self, home: Path, uid: str, earlier: str = "", name: str = "north", claim: str = ""
    ) -> None:
        people = [{"name": name, "scratch": {"claimName": claim or name}}]
        about = {"name": earlier, "uid": earlier, "folder": str(home / earlier), "privacy": ""}
        status = TrainingStatus(earlier=EarlierTraining(**about, model=MODEL) if earlier else None)
        self.training = a_training(people, privacy=PRIVACY).replace(uid=uid, status=status)
        self.machine = Machine(folder=RunDir(home / uid), scripts=home, claims={})
        self.scratch = self.machine.folder.scratch(name)

    def start(self) -> list[str]:
        folder, training = self.machine.folder, self.training
        with folder.lock():
            ledgers.carry_over(training, training.spec, self.machine)
            folder.write_training(training)
            folder.write_status(training.status)
        return list(ledgers.find_uncounted(training, training.spec, self.machine))

    def train(self) -> Run:
        assert self.start() == []
        self.scratch.mkdir(parents=True, exist_ok=True)
        ledger.record(self.scratch, replace(LINE, uid=self.training.uid))
        return self

    @property
    def counted(self) -> list[str]:
        return sorted(line.uid for line in ledger.read(self.scratch).lines)


@pytest.fixture
def first(tmp_path: Path) -> Run:
    made = Run(tmp_path, "first").train()
    ledger.set_limit(made.scratch, 20, 1e-5)
    return made


@pytest.mark.promise
def test_continuations_add_up_also_after_a_retry_and_without_the_first(
    tmp_path: Path, first: Run
) -> None:
    Run(tmp_path, "failed", "first").train()
    second = Run(tmp_path, "second", "first").train()
    ledger.set_limit(second.scratch, 30, 1e-5)
    shutil.rmtree(first.machine.folder.root)
    assert second.start() == []
    third = Run(tmp_path, "third", "second").train()
    assert third.counted == ["failed", "first", "second", "third"]
    assert ledger.read(third.scratch).limit == ledger.Limit(epsilon=30, delta=1e-5)


@pytest.mark.promise
def test_a_participant_that_skips_a_training_keeps_its_ledger(tmp_path: Path, first: Run) -> None:
    Run(tmp_path, "second", "first", name="south").start()
    third = Run(tmp_path, "third", "second").train()
    assert third.counted == ["first", "third"]
    assert ledger.read(third.scratch).limit == ledger.Limit(epsilon=20, delta=1e-5)


@pytest.mark.promise
def test_an_earlier_ledger_that_cannot_be_inspected_is_not_skipped(tmp_path, first, monkeypatch):
    Run(tmp_path, "second", "first", name="south").start()
    fail_to_inspect(monkeypatch, first.scratch / ledger.FOLDER)
    with pytest.raises(UsageError, match="cannot be copied"):
        Run(tmp_path, "third", "second").start()


@pytest.mark.promise
def test_another_continuation_on_a_failing_share_is_not_skipped(tmp_path, first, monkeypatch):
    Run(tmp_path, "other", "first").train()
    fail_to_inspect(monkeypatch, tmp_path / "other/status.yaml")
    with pytest.raises(UsageError, match=r"other/status\.yaml"):
        Run(tmp_path, "second", "first").start()


@pytest.mark.promise
def test_a_continuation_without_a_limit_waits_for_one(tmp_path: Path) -> None:
    Run(tmp_path, "first").train()
    second = Run(tmp_path, "second", "first")
    with pytest.raises(UsageError, match="privacy limit EPSILON") as refusal:
        second.start()
    assert main(shlex.split(str(refusal.value).splitlines()[-1].replace("EPSILON", "9"))[1:]) == 0
    assert second.train().counted == ["first", "second"]


@pytest.mark.promise
def test_a_damaged_earlier_ledger_is_not_taken_for_an_empty_one(tmp_path: Path, first: Run) -> None:
    (first.scratch / ledger.FOLDER / ledger.LEDGER_FILE).write_text("{")
    with pytest.raises(UsageError, match="cannot be copied"):
        Run(tmp_path, "second", "first").start()


@pytest.mark.promise
@pytest.mark.parametrize("given", [{}, {"earlier": "first", "name": "renamed"}])
def test_spending_that_is_not_counted_is_named(
    tmp_path: Path, first: Run, given: dict[str, str]
) -> None:
    second = Run(tmp_path, "second", **given)
    (warning,) = second.start()
    assert (str(first.scratch) in warning, second.counted) == (True, [])
    assert Run(tmp_path, "unrelated", name="south").start() == []


@pytest.fixture
def claim(tmp_path: Path, first: Run) -> Path:
    """The --claim folder of the first run."""
    folder = first.scratch.rename(tmp_path / "owner")
    first.scratch.symlink_to(folder)
    return folder


@pytest.mark.promise
def test_a_continuation_spends_in_the_earlier_claim(tmp_path: Path, claim: Path) -> None:
    Run(tmp_path, "second", "first", name="south").start()
    assert Run(tmp_path, "third", "second").train().start() == []
    renamed = Run(tmp_path, "fourth", "third", name="renamed", claim="north").train()
    assert (renamed.scratch.resolve(), renamed.counted) == (claim, ["first", "fourth", "third"])


@pytest.mark.promise
def test_a_copy_that_a_release_made_of_a_claim_returns_to_it(tmp_path: Path, claim: Path) -> None:
    second = Run(tmp_path, "second", "first")
    second.start()
    second.scratch.rename(tmp_path / "link")
    ledger.record(shutil.copytree(claim, second.scratch), replace(LINE, uid="second"))
    Run(tmp_path, "third", "second").start()
    assert [line.uid for line in ledger.read(claim).lines] == ["first", "second"]


@pytest.mark.promise
@pytest.mark.parametrize("has_flag", [False, True])
def test_a_continuation_refuses_another_folder_than_the_earlier_claim(
    tmp_path: Path, claim: Path, has_flag: bool
) -> None:
    second = Run(tmp_path, "second", "first")
    ledger.set_limit(tmp_path / "other" if has_flag else second.scratch, 99, 1e-5)
    if has_flag:
        second.machine = replace(second.machine, claims={"north": tmp_path / "other"})
    with pytest.raises(UsageError, match=f"--claim folder {claim}"):
        second.start()


@pytest.mark.release
@pytest.mark.processes
def test_real_runs_add_up_with_model_from_and_warn_without_it(federation: Federation) -> None:
    (federation.folder / "train.py").write_text(SCRIPT)
    people = [{"name": "north", "scratch": {"claimName": "north"}}]
    federation.of({}, rounds=1, pods="Resident", privacy=PRIVACY).change(participants=people)

    def run(out: str) -> tuple[int, str, int]:
        federation.out = federation.folder / out
        result = federation.run("--quiet")
        lines = ledger.read(RunDir(federation.out).scratch("north")).lines
        return result.returncode, result.stderr, len({line.uid for line in lines})

    assert run("first") == (0, "", 1)
    federation.change(model={"from": str(federation.out)})
    code, said, _ = run("second")
    assert (code, "privacy limit EPSILON" in said) == (1, True)
    ledger.set_limit(federation.out / "scratch" / "north", 8, 1e-5)
    assert run("second") == (0, "", 2)
    federation.change(model={"init": {}})
    code, said, counted = run("third")
    assert (code, said.count("does not count what was spent"), counted) == (0, 2, 1)
