"""A site keeps its own comparison and its adapted model, and tells the coordinator nothing."""

import functools
import json
import os
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from benchmarks.harness.coordinator import until
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.participant import Scratch
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.results import figures
from fedoperator.sites.records.results import adapted, final_models
from fedoperator.sites.records.results.history import Entry, History
from fedtrain.contract import ParticipantTask, Role, build_acknowledgement
from fedtrain.privacy import ledger
from tests.support.sites.agent import Agent, agent, over
from tests.support.sites.audit_logs import read_entries
from tests.support.sites.privacy_limits import BUDGET, offer, privacy

pytestmark = pytest.mark.promise

__all__ = ["agent"]  # a fixture

SCRIPT = """
import json, os
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(4, np.float32)}
files = {"config.json": "{}"} if HAS_FILES else None
for rnd in rounds(model, evaluate=lambda m: {"sum": float(m["w"].sum())}, files=files):
    if json.loads(os.environ["FEDTRAIN_TASK"])["attempt"] == 1:
        raise ValueError("Ada is 61")
    model["w"] += 1
    rnd.submit(samples=600)
"""


@pytest.mark.processes
@pytest.mark.parametrize("has_files", [True, pytest.param(False, marks=pytest.mark.release)])
def test_a_site_with_a_limit_gets_its_figures_its_errors_and_its_model(
    agent: Agent, monkeypatch: pytest.MonkeyPatch, has_files: bool
) -> None:
    budgeted = functools.partial(ParticipantTask, budget=BUDGET)
    monkeypatch.setattr("benchmarks.harness.coordinator.ParticipantTask", budgeted)
    script = SCRIPT.replace("HAS_FILES", str(has_files))
    (agent.home / "scripts" / "train.py").write_text(script)
    (agent.out / "scratch").mkdir()
    privacy("limit", 0.01, "--folder", agent.out / "scratch")
    coordinator = agent.coordinator
    model = coordinator.model(2, 4, strategy="FedAvg", contributors=["north"])
    start = load_file(coordinator.root / model.path / "model.safetensors")["w"]
    agent.start("--yes", "--resident=10m")

    for role in (Role.PERSONALIZE, Role.ALONE):
        for attempt in (1, 2):
            work = coordinator.offer(
                "north", model, role=role, number=2, attempt=attempt, resident=True
            )
            progress = over(agent, work)
            assert (progress.state, progress.reason, progress.message) == ("Succeeded", "", "")
            (sent,) = (coordinator.root / work.task.output).iterdir()
            assert sent.read_text() == build_acknowledgement(work.task).to_json()
    assert "starting the resident script" not in agent.said
    assert not any(one.unbounded for one in ledger.read(agent.out / "privacy-ledgers/default").site)
    failures = read_entries(agent.out, "local training failed")
    assert [(one["role"], one["attempt"]) for one in failures] == [("personalize", 1), ("alone", 1)]
    assert "failed to train alone, which the coordinator is not told" in agent.said
    assert "Ada is 61" in agent.said
    assert '"sum"' in History(agent.out).entries[coordinator.uid].notes[work.id]

    coordinator.announce("north", phase="Succeeded", model=model)
    until(lambda: "which is not private, is in" in agent.said, 120)
    (shared,) = final_models.list_results(agent.out)
    own = shared.with_name(f"{shared.name}.adapted") / "north"
    assert f"is in {own}" in agent.said
    assert sorted(os.listdir(shared.parent)) == [shared.name, own.parent.name]
    np.testing.assert_allclose(load_file(own / "model.safetensors")["w"], start + 1)
    card = (own / "README.md").read_text()
    assert "this model is not private" in card
    assert "| Differential privacy | none |" in card
    found = final_models.read_result(shared).figures["north"]
    gains = [one["sum"] - start.sum() for one in (found.alone, found.together, found.adapted)]
    assert gains == pytest.approx([8, 0, 4], abs=1e-4)
    assert "| alone | shared | fine-tuned |" in (shared / "README.md").read_text()


def test_the_bare_tensors_of_an_older_image_are_copied_with_a_card(tmp_path: Path) -> None:
    (source := tmp_path / "scratch/personal/2-1").mkdir(parents=True)
    (source / "model.safetensors").write_text("tensors")
    origin = final_models.Origin(name="digits")
    result = final_models.StoredResult(uid="u", round=2, digest="d", origin=origin)
    out = tmp_path / "adapted/north"
    adapted.store(tmp_path / "scratch", source, out, result, lambda *_: pytest.fail("no manifest"))
    assert (out / "model.safetensors").read_text() == "tensors"
    assert "this model is not private" in (out / "README.md").read_text()


def test_an_agent_that_cannot_mount_the_scratch_reads_the_tasks_note(tmp_path: Path) -> None:
    folder, given = RunDir(tmp_path), SiteSettings(scratch=Scratch(claim_name="ward"))
    work = offer(role=Role.PERSONALIZE, budget=BUDGET)
    task = work.task
    line = {"round": task.round, "attempt": task.attempt, "before": {"f1": 1}, "metrics": {"f1": 2}}
    entry = figures.add_note(Entry(name="digits"), work.id, json.dumps(line))
    entry = figures.add_task(entry, folder, work, given)
    (found,) = figures.select(entry, task.model.digest).values()
    assert (found.together, found.adapted) == ({"f1": 1}, {"f1": 2})
    (tuned,) = figures.list_adapted(entry, task.model.digest).values()
    where = figures.locate_adapted(folder, task.participant, tuned)
    assert where.endswith(f"/personal/{task.round}-{task.attempt} on the claim ward")
    assert figures.list_adapted(entry, "sha256:another") == {}
