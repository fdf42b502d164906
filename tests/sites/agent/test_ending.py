"""An agent with --exit-when-done exits only once no training needs it, and names its devices."""

import shutil
import signal
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import until
from devcluster import simulated_gpu
from fedoperator.sites.agent.results.ending import FILE, LINGER, PATIENCE, Ending, Outcome
from tests.support.sites.agent import Agent, agent

__all__ = ["agent"]  # fixtures


def restart_after(root: Path, *listings: dict[str, Outcome]) -> Ending:
    for listed in listings:
        Ending(root, pytest.fail).record(listed)
    return Ending(root, pytest.fail)


def is_due_after(ending: Ending, seconds: float, *, is_confirmed: bool = False) -> bool:
    assert not ending.is_due(0, is_busy=False, is_confirmed=is_confirmed)
    return ending.is_due(seconds, is_busy=False, is_confirmed=is_confirmed)


@pytest.mark.parametrize(
    "listings",
    [
        [],
        [{}],
        [{"a": Outcome.SUCCEEDED, "b": Outcome.UNDER_WAY}],
        [{"a": Outcome.SUCCEEDED}, {"b": Outcome.UNDER_WAY}],
        [{"a": Outcome.FAILED}, {"a": Outcome.UNDER_WAY}],
    ],
)
def test_a_job_waits_for_a_first_or_unfinished_training(tmp_path, listings) -> None:
    assert not is_due_after(restart_after(tmp_path, *listings), 100 * PATIENCE)


@pytest.mark.parametrize(
    ("listings", "has_succeeded"),
    [
        ([{"a": Outcome.SUCCEEDED}, {}], True),
        ([{"abandoned": Outcome.UNDER_WAY}, {"a": Outcome.SUCCEEDED}], True),
        ([{"a": Outcome.SUCCEEDED, "b": Outcome.FAILED}], False),
        ([{"a": Outcome.MODEL_MISSING}], False),
        ([{"a": Outcome.UNDER_WAY}, {}], False),
    ],
)
def test_a_later_job_gives_the_gateway_time_and_exits(tmp_path, listings, has_succeeded) -> None:
    ending = restart_after(tmp_path, *listings)
    assert not is_due_after(ending, PATIENCE - 1)
    assert is_due_after(ending, PATIENCE)
    assert ending.has_succeeded == has_succeeded
    assert ": a " in ending.describe()


def test_work_postpones_the_exit(tmp_path) -> None:
    ending = restart_after(tmp_path, {"a": Outcome.MODEL_MISSING})
    assert is_due_after(ending, LINGER, is_confirmed=True)
    assert not ending.is_due(PATIENCE, is_busy=True, is_confirmed=True)
    assert not ending.is_due(2 * PATIENCE, is_busy=False, is_confirmed=True)


def test_a_file_that_cannot_be_used_is_named_and_written_later(tmp_path) -> None:
    (tmp_path / FILE).mkdir()
    said: list[str] = []
    ending = Ending(tmp_path, said.append)
    assert not is_due_after(ending, PATIENCE)
    for _ in range(2):
        ending.record({"a": Outcome.SUCCEEDED})
    assert [FILE in line for line in said] == [True, True]
    shutil.rmtree(tmp_path / FILE)
    ending.record({"a": Outcome.SUCCEEDED})
    assert is_due_after(restart_after(tmp_path), PATIENCE)


@pytest.mark.processes
@pytest.mark.release
def test_a_job_outlasts_a_suspension_and_fails_without_its_model(agent: Agent) -> None:
    agent.coordinator.announce("north", phase="Suspended")
    job = agent.start("--exit-when-done")
    until((agent.out / FILE).exists, 60)
    assert not is_due_after(restart_after(agent.out), PATIENCE)
    model = agent.coordinator.model(2, 77, strategy="FedAvg", contributors=["north"])
    agent.coordinator.announce("north", phase="Succeeded", model=model)
    assert job.wait(50) == 1
    assert "its model is not stored" in agent.said


@pytest.mark.processes
@pytest.mark.parametrize("phase", ["Succeeded", pytest.param("Failed", marks=pytest.mark.release)])
def test_a_job_leaves_no_token_cache_and_names_the_logs_that_stay(agent: Agent, phase) -> None:
    training, has_failed = agent.coordinator.root.name, phase == "Failed"
    (agent.out / "exchange" / training).mkdir(parents=True)
    home = agent.out / "scratch/north" / training / "north"
    is_kept = {
        home / "tokens/training-records.txt": False,
        home / "answers/repeated-1.txt": True,
        home / "state/state.json": True,
        home / "midround/step": has_failed,
        agent.out / "logs" / f"{agent.coordinator.uid}.train.log": True,
    }
    for file in is_kept:
        file.parent.mkdir(parents=True)
        file.touch()
    agent.coordinator.announce("north", phase=phase)
    agent.start("--exit-when-done").wait(50)
    assert "exiting, because" in agent.said
    assert f"logs stay in {agent.out / 'logs'}" in agent.said
    assert {file: file.exists() for file in is_kept} == is_kept


@pytest.mark.processes
@pytest.mark.release
def test_a_gpu_that_only_the_environment_names_is_not_announced(agent: Agent) -> None:
    agent.start(CUDA_VISIBLE_DEVICES="99")
    until(lambda: "connected" in agent.said, 60)
    assert "found no NVIDIA GPU" in agent.said


LOSES_GPUS = """
import os, signal
from fedoperator.cli import main
from fedoperator.sites.agent import loop

loop._GPU_INTERVAL = 0.1
signal.signal(signal.SIGUSR1, lambda *_: os.environ.update(CUDA_VISIBLE_DEVICES=""))
raise SystemExit(main.main())
"""


@pytest.mark.gpu
@pytest.mark.release
def test_the_agent_names_its_gpus_and_warns_when_it_loses_them(agent: Agent) -> None:
    agent.program = ("-c", LOSES_GPUS)
    process = agent.start(**simulated_gpu.build_environment(count=2))
    until(lambda: "connected" in agent.said, 60)
    assert "found 2 NVIDIA GPUs" in agent.said
    process.send_signal(signal.SIGUSR1)
    until(lambda: "have changed; found no NVIDIA GPU" in agent.said, 30)
