"""The coordinator's views name the same absent participants and reasons, and each owner's page
agrees about its own site."""

import re
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.cli.commands import describe
from fedoperator.client import site_reader
from fedoperator.client.training_reader import LocalSource
from fedoperator.local import console
from fedoperator.report.data import setbacks
from fedoperator.report.pages import page
from fedoperator.report.text import activity
from fedoperator.rounds.observed import Failure
from fedoperator.runtime import local_commands
from fedoperator.runtime.run_directory import RunDir
from fedoperator.verdicts import attendance
from fedtrain.contract import Role
from tests.support.reports import Page
from tests.support.rounds.simulator import a_cluster
from tests.support.sites.clinic import Clinic
from tests.support.sites.owner_forms import OwnerPage


def assert_views_agree(training, records, expected: dict[str, tuple[int, str]]) -> None:
    """`expected` has the number of missed rounds and the reason for each absent participant."""
    records = [record for record in records if record.spec.round]
    shown = Page(page.render(training, records))
    printed = "\n".join(describe.summarize(training, records, "here", "digits", False))
    watched = "\n".join(console.format_round(record, training.spec) for record in records)
    found = re.findall(r"(\w+) missed (\d+) rounds? \((.*)\)", printed)
    assert {name: (int(count), why) for name, count, why in found} == expected
    dropouts = shown.tables["table-dropped"][1:]
    assert {row[0]: (int(row[3]), row[4]) for row in dropouts} == expected
    headers, *rows = shown.tables["table-who"]
    missed = {row[0]: row[headers.index("missed")] for row in rows}
    assert training.status.lost_updates == sum(count for count, _ in expected.values())
    for name, (count, reason) in expected.items():
        assert missed[name] == str(count)
        assert watched.count(f"{name} ({reason})") == count
        assert re.search(rf"{name} [^.]*: {attendance.explain(reason)}\.", shown.words)


def test_the_coordinators_views_agree():
    names = ("home", "refuses", "withdraws", "stopped", "slow", "spent")
    people = [{"name": name, "site": name} for name in names]
    privacy = {"budget": {"epsilon": 3, "delta": 1e-5}}
    quorum = {"minimum": 1, "deadline": "10m"}
    cluster = a_cluster(people, rounds=4, quorum=quorum, privacy=privacy).in_round(1)
    cluster.budget_attempts = 9
    for _ in range(30):
        for key in cluster.settle().active_tasks():
            name = key.participant if key.role is Role.TRAIN else "home"
            if name == "refuses" or (name == "withdraws" and key.round > 1):
                # Agents may call a withdrawal between two tasks a refusal.
                cluster.fail(key, Failure.DATA, "ConsentRefused")
            elif name == "spent" and key.round > 2:
                cluster.fail(key, Failure.DATA, "BudgetSpent")
            elif name == "stopped" and key.round > 1:
                cluster.fail_to_start(key, "SiteAway")
            elif name == "slow" and key.round == 2:
                cluster.mark_ready(key)
            else:
                cluster.succeed(key)
        cluster.settle().advance_time(minutes=6)
    assert cluster.training.status.phase == "Succeeded", cluster.training.status.message
    expected = {
        "refuses": (4, "ConsentRefused"),
        "withdraws": (3, "ConsentWithdrawn"),
        "stopped": (3, "SiteAway"),
        "slow": (1, "Late"),
        "spent": (2, "BudgetSpent"),
    }
    assert_views_agree(cluster.training, list(cluster.rounds.values()), expected)


SCRIPT = """\
import os, pathlib, time
import numpy as np
from fedtrain import rounds

model, data = {"w": np.zeros(2, np.float32)}, pathlib.Path(os.environ["DATA"])
for rnd in rounds(model):
    while (data / f"hold-{rnd.number}").exists():
        time.sleep(0.05)
    model["w"] += 1
    rnd.submit(samples=10)
"""
PRIVATE_SCRIPT = """\
import os, pathlib, time
import torch
from fedtrain import rounds
from fedtrain.errors import DataError

for rnd in rounds(torch.nn.Linear(1, 1)):
    while pathlib.Path(os.environ["DATA"], "hold-1").exists():
        time.sleep(0.05)
    raise DataError("BudgetSpent", "the round would exceed the budget")
"""


class Study:
    """Three rounds of the site north and of home, which waits in the round `hold`."""

    def __init__(self, clinic: Clinic, deadline: str, hold: int = 3, **spec) -> None:
        self.clinic, self.home = clinic, clinic.folder / "home"
        self.home.mkdir()
        (self.home / f"hold-{hold}").touch()
        (clinic.scripts / "train.py").write_text(PRIVATE_SCRIPT if "privacy" in spec else SCRIPT)
        env = [{"name": "DATA", "value": str(self.home)}]
        home = {"name": "home", "scratch": {"claimName": "home"}}
        self.run = clinic.start_training(
            "study",
            rounds=3,
            trainer={"image": "none", "command": ["python", "train.py"], "env": env},
            participants=[home, {"name": "north", "site": "north"}],
            quorum={"minimum": 1, "deadline": deadline},
            **spec,
        )
        self.agent = clinic.start_agent()
        until((clinic.out / "consents/study.north.yaml").exists, 60)
        self.owner = OwnerPage(clinic.out)
        self.source = LocalSource(RunDir(clinic.folder / "study"), "study")

    def await_owner(self, words: str, section: str = "running") -> None:
        until(lambda: words in self.owner.read(section), 120)

    def await_round(self, number: int) -> None:
        until(lambda: self.source.get_training().status.round >= number, 120)

    def assert_missed(self, count: int, reason: str) -> None:
        training = self.source.get_training()
        published = [r for r in self.source.list_rounds(training) if r.status.phase == "Published"]
        assert_views_agree(training, published, {"north": (count, reason)})


@pytest.fixture
def clinic(tmp_path: Path):
    with Clinic(tmp_path, local_commands.free_port()) as clinic:
        yield clinic


@pytest.mark.processes
def test_a_refusal_and_the_consent_after_it(clinic):
    study = Study(clinic, "1h")
    study.owner.press("refuse")
    study.await_round(3)
    study.assert_missed(2, "ConsentRefused")
    assert "Refused" in study.owner.read("waiting")

    def read_answers() -> list[str]:
        sites, _ = site_reader.view_training(study.source, study.source.get_training())
        return list(activity.list_consents(sites).values())

    until(lambda: study.source.get_training().status.participants.failed == 1, 60)
    study.owner.press("allow", data=clinic.data)
    until(lambda: read_answers() == ["Given"], 60)
    study.await_owner("north missed round 2: its owner refused.")
    study.run.kill()
    study.await_owner("No connection to the coordinator")


@pytest.mark.processes
@pytest.mark.release
def test_a_withdrawal_keeps_its_name_after_the_training(clinic):
    (clinic.data / "hold-1").touch()
    study = Study(clinic, "1h")
    study.owner.press("allow", data=clinic.data)
    clinic.await_entry("study", "task", role="Train")
    study.owner.press("withdraw")
    study.await_round(3)
    study.assert_missed(2, "ConsentWithdrawn")
    (study.home / "hold-3").unlink()
    study.await_owner("This training has ended", "waiting")
    assert "Withdrawn" in study.owner.read("waiting")


@pytest.mark.processes
@pytest.mark.release
@pytest.mark.parametrize("reason", ["Late", "SiteAway"])
def test_a_late_site_and_a_stopped_agent(clinic, reason):
    (clinic.data / "hold-2").touch()
    study = Study(clinic, "20s")
    study.owner.press("allow", data=clinic.data)
    clinic.await_entry("study", "task", role="Train", round=2)
    if reason == "SiteAway":
        study.agent.terminate()
    study.await_round(3)
    study.assert_missed(1, reason)
    if reason == "SiteAway":
        study.await_owner("Paused: your agent is not running")
    else:
        study.await_owner(f"north missed round 2: {attendance.explain(reason)}.")


@pytest.mark.processes
@pytest.mark.release
def test_a_spent_budget(clinic):
    study = Study(clinic, "1h", hold=1, privacy={"budget": {"epsilon": 3, "delta": 1e-5}})
    study.await_round(1)
    study.owner.press("allow", data=clinic.data)
    study.await_owner(f"north missed round 1: {attendance.explain('BudgetSpent')}.")
    assert "Left out" in study.owner.read("running")
    until(lambda: study.source.get_training().status.participants.failed == 1, 60)
    training = study.source.get_training()
    (one,) = setbacks.list_setbacks(training, study.source.list_rounds(training))
    assert (one.round, one.name, one.reason) == (1, "north", "BudgetSpent")
