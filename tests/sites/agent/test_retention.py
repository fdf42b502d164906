"""The agent deletes what it no longer needs, with or without a gateway, and nothing else."""

import json
import os
import shutil
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import WorkloadState, WorkloadStatus
from fedoperator.runtime.executor import Executor
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import retention
from fedoperator.sites.agent.runner.processes import ProcessRunner
from fedoperator.sites.records import storage
from fedtrain.contract import Role
from tests.support.sites.agent import Agent, agent, is_over, over, reason
from tests.support.sites.agent_storage import done, training
from tests.support.tiers import for_release

__all__ = ["agent"]  # fixtures

OFFER = training(2)
OWNED = (
    *("results/digits-1a2b3c4d/model.safetensors", "audit/log.jsonl", "agent.log", "key"),
    *("consents/digits.north.yaml", "scratch/north/privacy/ledger"),
    "scratch/north/digits-1a2b3c4d/north/state/1-1",
)


def sweep_after(
    root: Path, days: float, state: WorkloadState, *, is_sent: bool, role: Role = Role.TRAIN
) -> set[str]:
    """What is left of a task that ended, or began, some days ago."""
    folder = RunDir(root)
    with folder.lock():
        storage.prepare(folder)
    done(folder, OFFER)
    staging = storage.staging_folder(folder, training(3))
    files = {
        "model": storage.model_folder(folder, OFFER) / "manifest.json",
        "update": storage.output_folder(folder, OFFER) / "receipt.json",
        "log": folder.logs / f"{OFFER.id}.log",
        "checkpoint": root / "scratch/north/digits-1a2b3c4d/north/midround/2-1",
        "download": staging / "model.safetensors",
    }
    for path in (*files.values(), *(root / name for name in OWNED)):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    if is_sent:
        shutil.rmtree(storage.output_folder(folder, OFFER).parent)
    machine = Machine(folder=folder, scripts=root, claims={}, secrets={})
    executor, then = Executor(folder, machine, 1), datetime.now(UTC) - timedelta(days=days)
    key = replace(OFFER.key, role=role)
    executor.record(WorkloadStatus(key=key, name=OFFER.id, state=state, created_at=then))
    files["record"] = folder.children / OFFER.id
    for path in root.rglob("*"):
        os.utime(path, (time.time(), then.timestamp()))
    retention.sweep(folder, ProcessRunner(machine, executor), [])
    assert all((root / name).exists() for name in OWNED)
    return {name for name, path in files.items() if path.exists()}


@pytest.mark.parametrize(
    ("days", "state", "is_sent", "left"),
    [
        (0.9, WorkloadState.FAILED, True, "model log checkpoint download record"),
        (3, WorkloadState.FAILED, True, ""),
        (3, WorkloadState.SUCCEEDED, True, ""),
        (3, WorkloadState.SUCCEEDED, False, "update record"),
        (31, WorkloadState.SUCCEEDED, False, ""),
        (31, WorkloadState.READY, False, "model update log checkpoint record"),
    ],
)
def test_files_go_by_the_clock_but_never_the_owners(
    tmp_path: Path, days: float, state: WorkloadState, is_sent: bool, left: str
) -> None:
    assert sweep_after(tmp_path, days, state, is_sent=is_sent) == set(left.split())


def test_an_initial_model_waits_for_the_coordinator(tmp_path: Path) -> None:
    left = sweep_after(tmp_path, 3, WorkloadState.SUCCEEDED, is_sent=True, role=Role.INIT)
    assert left == {"model", "record"}


def list_files(agent: Agent) -> set[str]:
    """The rounds' folders at the site, such as global/0 and north/1."""
    found = (*agent.out.glob("exchange/d*/global/*"), *agent.out.glob("exchange/*/updates/*/*"))
    return {"/".join(path.parts[-2:]) for path in found}


def forget_result(agent: Agent, offer: Offer) -> None:
    """Bring the coordinator back to a backup from before the task's result."""
    agent.coordinator.kill()
    (agent.coordinator.home(offer) / "state.json").unlink()
    shutil.rmtree(agent.coordinator.root / offer.task.output)
    agent.coordinator.start()


@pytest.mark.release
@pytest.mark.processes
def test_a_finished_round_goes_although_the_gateway_still_lists_it(agent: Agent) -> None:
    first = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes")
    assert over(agent, first).state == "Succeeded"
    until(lambda: list_files(agent) == {"global/0"}, 30)
    second = agent.coordinator.offer("north", agent.coordinator.model(1), number=2)
    assert over(agent, second).state == "Succeeded"
    until(lambda: not list_files(agent) & {"north/2"}, 30)
    assert not list(agent.out.glob("exchange/*/global/0/*"))


@for_release
@pytest.mark.processes
def test_a_restored_coordinator_gets_a_deleted_update_without_a_failure(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes")
    assert over(agent, offer).state == "Succeeded"
    until(lambda: list_files(agent) == {"global/0"}, 30)
    forget_result(agent, offer)
    assert over(agent, offer).state == "Succeeded", agent.said


@for_release
@pytest.mark.processes
def test_the_script_does_not_start_until_there_is_room(agent: Agent) -> None:
    model = agent.coordinator.model()
    agent.start("--yes")
    assert over(agent, agent.coordinator.offer("north", model)).state == "Succeeded"
    (file,) = agent.out.glob("exchange/*/global/*/*/schema.json")
    schema = file.read_text()
    file.write_text(json.dumps({"tensors": [{"name": "w", "kind": "parameter", "shape": [2**48]}]}))
    offer = agent.coordinator.offer("north", model, attempt=2)
    until(lambda: reason(agent, offer) == "SiteDiskFailed", 30)
    assert not is_over(agent, offer)
    assert not (agent.out / "children" / offer.id).exists()
    file.write_text(schema)
    assert over(agent, offer).state == "Succeeded"
    assert agent.said.count("has no room for an update") == 1
