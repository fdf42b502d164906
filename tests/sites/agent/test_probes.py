"""A site says that it is ready only after its first task has run up to the first step."""

import io

import pytest
import yaml

from benchmarks.harness.coordinator import until
from fedoperator.api.base import GlobalModel
from fedoperator.api.status import TrainingStatus
from fedoperator.cli.main import main
from fedoperator.client import site_reader
from fedoperator.protocol.announcement import Announcement
from fedoperator.runtime.gateway import notice_files
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.ledger.location import Location
from fedtrain import contract
from fedtrain.contract.spending import PrivateTraining, add_spending
from fedtrain.privacy import ledger
from tests.support.rounds.simulator import a_training
from tests.support.sites.agent import Agent, agent, pause_process
from tests.support.sites.audit_logs import read_entries
from tests.support.sites.checks import NAME, read_consent
from tests.support.sites.privacy_limits import privacy
from tests.support.tiers import for_release

__all__ = ["agent"]

pytestmark = pytest.mark.processes

SCRIPT = """\
import os, pathlib
import torch
from fedtrain import rounds

model = torch.nn.ParameterDict({"w": torch.zeros(1000)})
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
people = int(pathlib.Path(os.environ["DATA"], "people").read_text())
data = torch.utils.data.TensorDataset(torch.ones(people, 1000))
for rnd in rounds(model, optimizer=optimizer):
    def loss(model, record):
        pathlib.Path(os.environ["DATA"], "stepped").touch()
        return (model["w"] - record[0]).square().sum()
    try:
        batch = rnd.parameters["batch"]
        rnd.train_privately(model, optimizer, data, loss=loss, patients=None, batch=batch)
    except SystemExit:
        pathlib.Path(os.environ["DATA"], "stepped").touch()
    rnd.submit(samples=len(data))
"""


class Study:
    """A private training that waits for the site north, whose limit equals its budget."""

    def __init__(self, agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
        self.agent, self.uid, self._patch = agent, agent.coordinator.uid, monkeypatch
        self.data, self.model = agent.home / "data", agent.coordinator.model()
        self.data.mkdir()
        (agent.home / "scripts" / "train.py").write_text(SCRIPT)

    def ask(self, batch: int = 20, **trainer) -> None:
        folder = f"{contract.training_folder('digits', self.uid)}/{self.model.path}"
        model = GlobalModel(round=0, path=f"{folder}/model.safetensors", digest=self.model.digest)
        training = a_training(
            [{"name": "north", "site": "north"}],
            trainer={"image": "none", "command": ["python", "train.py"]} | trainer,
            quorum={"deadline": "1h"},
            privacy={"budget": {"epsilon": 3, "delta": 1e-5}},
            parameters={"batch": batch},
        )
        training = training.replace(uid=self.uid, status=TrainingStatus(global_model=model))
        out = RunDir(self.agent.coordinator.out)
        notice_files.write_announcement(out, Announcement.from_training(training))

    def join(self, people: object, limit: float = 3, **trainer) -> None:
        (self.data / "people").write_text(str(people))
        self.ask(**trainer)
        # The gateway may still list the training of the test before.
        until(lambda: self.uid in str(self.agent.coordinator.ask("north", "GET", "offers").json))
        self.agent.start(DATA=str(self.data))
        until(lambda: "waiting for consent" in self.agent.said, 60)
        privacy("limit", limit, "--out", self.agent.out)

    def allow(self) -> None:
        self._patch.setattr("sys.stdin", io.StringIO("y\n"))
        assert main(["consent", NAME, f"--out={self.agent.out}"]) == 0

    def restart(self) -> None:
        self.agent.stop()
        self.agent.start(DATA=str(self.data))

    def list_answers(self) -> list[tuple[dict, dict]]:
        """What the gateway has stored about this training, if anything."""
        sites = site_reader.read_folder(RunDir(self.agent.coordinator.out))
        trainings = sites.stored["north"].status.trainings
        return [(one.consents, one.ready) for one in trainings if one.uid == self.uid]

    def await_answer(self, is_ready: bool) -> None:
        until(lambda: self.list_answers() == [({"north": "Given"}, {"north": is_ready})], 120)

    def await_cause(self, words: str) -> None:
        """Wait until the owner can read this cause, while the coordinator has heard a plain no."""
        until(lambda: words in read_consent(self.agent).status.model_dump_json(), 120)
        self.await_answer(False)

    def read_ledger(self) -> ledger.Ledger:
        return ledger.read(Location(self.agent.out, part="north").folder)


@pytest.fixture
def study(agent, monkeypatch):
    return Study(agent, monkeypatch)


@pytest.mark.promise
@pytest.mark.parametrize("questions", [2, pytest.param(20, marks=for_release)])
def test_every_question_is_answered_from_one_count_and_no_step_runs(study, capsys, questions):
    study.join(400)
    assert not read_entries(study.agent.out, "task")
    study.allow()
    assert "noisy count of your people" in " ".join(capsys.readouterr().out.split())
    study.await_answer(True)
    (count,) = study.read_ledger().counts
    tokens = (study.agent.out / "tokens").read_text()
    assert tokens, "a restore must not allow another count"
    for number in range(1, questions):
        fits = number % 2 == 0
        batch = 100 * number if fits else -number
        study.ask(batch)
        if fits:
            study.await_answer(True)
        else:
            study.await_cause(f"batch={batch} must be 1 or more")
    known = study.read_ledger()
    assert (known.counts, known.updates) == ((count,), ())
    assert not (study.data / "stepped").exists()
    assert {entry["probe"] for entry in read_entries(study.agent.out, "task")} == {True}
    assert not read_entries(study.agent.out, "result")
    answers = [entry["ready"] for entry in read_entries(study.agent.out, "readiness")]
    assert answers[:2] == [True, False]
    with pause_process(study.agent.coordinator.process):
        for file in study.agent.coordinator.out.rglob("*.*"):
            assert not file.is_file() or b"BudgetUnusable" not in file.read_bytes(), file


@pytest.mark.release
def test_data_that_cannot_be_read_costs_nothing_and_can_be_repaired(study):
    study.join("many")
    study.allow()
    study.await_cause("ValueError")
    assert study.read_ledger().is_new
    (study.data / "people").write_text("400")
    study.await_answer(True)
    until(lambda: not read_consent(study.agent).status.blockers)


@pytest.mark.release
def test_too_few_people_stay_too_few_after_a_restart(study):
    study.join(5)
    study.allow()
    study.await_cause("too few")
    counts = study.read_ledger().counts
    (study.data / "people").write_text("400")
    study.restart()
    until(lambda: len((study.agent.out / "tokens").read_text().split()) > 1, 120)
    study.await_cause("too few")
    assert study.read_ledger().counts == counts


@pytest.mark.release
def test_without_room_nothing_runs_until_the_limit_is_raised(study):
    study.join(400, limit=1)
    study.allow()
    study.await_cause("NoRoom")
    assert not read_entries(study.agent.out, "task")
    privacy("limit", 3, "--out", study.agent.out)
    study.await_answer(True)


@pytest.mark.release
def test_all_ranks_stop_before_the_first_step(study):
    study.join(400, command=["torchrun", "train.py"], processesPerNode=2)
    study.allow()
    study.await_answer(True)
    assert (len(study.read_ledger().counts), (study.data / "stepped").exists()) == (1, False)


@pytest.mark.promise
def test_a_consent_that_was_not_told_of_probes_gets_the_answer_without_one(study):
    """As one of 0.5.0, which has no spec.shown.probes."""
    study.join(40)
    study.agent.stop()
    study.allow()
    file = study.agent.out / "consents" / f"{NAME}.yaml"
    document = yaml.safe_load(file.read_text())
    del document["spec"]["shown"]["probes"]
    file.write_text(yaml.safe_dump(document))
    study.agent.start(DATA=str(study.data))
    study.await_answer(True)
    assert not read_entries(study.agent.out, "task")
    assert study.read_ledger().is_new


@pytest.mark.release
def test_a_gap_in_the_ledger_is_found_in_the_initial_model(study):
    earlier = PrivateTraining(
        name="first",
        uid="5e5e5e5e-0000-4000-8000-000000000000",
        epsilon=1.0,
        delta=1e-5,
        shares_noise=False,
        accepted={"north": (2, 1)},
    )
    schema = study.agent.coordinator.root / study.model.path / contract.SCHEMA_FILE
    schema.write_text(add_spending(schema.read_text(), [earlier]))
    study.join(400)
    study.allow()
    study.await_cause("LedgerIncomplete")
    assert not read_entries(study.agent.out, "task")
    privacy("other-people", earlier.uid, "--participant=north", "--out", study.agent.out)
    study.await_answer(True)
