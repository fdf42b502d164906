"""Runs whole trainings with `fedtrain run`."""

import json
import os
import re
import time
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
from safetensors import numpy as safetensors

from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.round_status import RoundStatus
from fedoperator.controller.metrics.collector import TrainingSnapshot
from fedoperator.controller.metrics.definitions import TRAINING_METRICS
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.runtime.run_directory import RunDir
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

Three = Callable[..., dict[str, list[str]]]


def test_it_succeeds_and_says_where_the_model_is(undisturbed: Any) -> None:
    status = undisturbed.status
    assert (status["phase"], status["progress"]) == ("Succeeded", "3/3")
    model = safetensors.load_file(undisturbed.model)
    assert np.allclose(model["w"], [1, -2, 3], atol=0.2)
    assert str(undisturbed.model) in (undisturbed.folder / "said").read_text()


def test_every_round_has_its_line_and_its_record(undisturbed: Any) -> None:
    said = (undisturbed.folder / "said").read_text()
    lines = re.findall(r"^round (\d+)/3  accepted 3/3  loss \S+  \d+\.\d s$", said, re.M)
    assert [int(number) for number in lines] == [1, 2, 3]
    assert [record["spec"]["round"] for record in undisturbed.records] == [0, 1, 2, 3]


def test_only_the_first_round_is_announced(undisturbed: Any) -> None:
    said = (undisturbed.folder / "said").read_text()
    order = re.findall(r"^round (\d(?:/3)?) ", said, re.M)
    assert order == ["1", "1/3", "2/3", "3/3"]


def test_run_again_it_is_done_at_once(copied: Any) -> None:
    digest = copied.digest
    result = copied.run()
    assert result.returncode == 0
    assert "Succeeded" in result.stdout
    assert "this training has already finished" in result.stdout
    assert "round 3/3" not in result.stdout
    assert copied.digest == digest


def test_a_run_says_once_that_code_after_the_loop_is_skipped(federation: Any) -> None:
    result = federation.of({"a": []}, {"b": []}, rounds=1).run()
    assert (result.stdout + result.stderr).count("after the loop") == 1


def test_quiet_prints_only_the_result(federation: Any) -> None:
    result = federation.of({"a": []}, rounds=1).run("--quiet")
    *facts, command = filter(None, result.stdout.splitlines())
    assert [line.split(":")[0] for line in facts] == [
        "Succeeded",
        "model",
        "digest",
        "curves and details",
        "a page to pass on",
        "Use the shared model",
    ]
    assert command.startswith("  fedtrain export ")


def test_two_nodes_are_two_processes_with_one_rendezvous(federation: Any) -> None:
    federation.of({"a": []}, rounds=1)
    federation.change(
        trainer={
            "image": "x",
            "command": ["sh", "-c", "env; exec python train.py"],
            "nodes": 2,
            "processesPerNode": 3,
        }
    )
    assert federation.run().returncode == 0
    seen = []
    for node in (0, 1):
        log = (federation.out / "logs" / f"linear-train-1-a-1-{node}.log").read_text()
        seen.append(dict(line.split("=", 1) for line in log.splitlines() if "=" in line))
    assert [one["PET_NODE_RANK"] for one in seen] == ["0", "1"]
    assert {one["PET_NNODES"] for one in seen} == {"2"}
    assert {one["PET_NPROC_PER_NODE"] for one in seen} == {"3"}
    assert {one["PET_MASTER_ADDR"] for one in seen} == {"127.0.0.1"}
    assert len({one["PET_MASTER_PORT"] for one in seen}) == 1


@pytest.mark.release
def test_a_secret_is_taken_from_the_shell_or_asked_for(federation: Any) -> None:
    secret = {"name": "SAYS", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}
    trainer = {"image": "x", "command": ["python", "train.py"], "env": [secret]}
    federation.of({"a": []}, rounds=1, trainer=trainer)
    refused = federation.run()
    assert refused.returncode == 1
    assert "set SAYS in your shell" in refused.stderr
    assert federation.run(SAYS="hush").returncode == 0
    assert "says hush" in (federation.out / "logs" / "linear-train-1-a-1.log").read_text()


def test_an_initial_model_comes_from_the_folder_that_stands_for_its_claim(
    federation: Any, undisturbed: Any
) -> None:
    model = {"claimName": "models", "path": "model.safetensors"}
    federation.of({"a": []}, rounds=1, model=model)
    refused = federation.run()
    assert refused.returncode == 1
    assert "--claim models=FOLDER" in refused.stderr
    result = federation.run("--claim", f"models={undisturbed.model.parent}")
    assert result.returncode == 0, result.stderr
    assert federation.records[0]["status"]["globalModel"]["digest"] == undisturbed.digest


@pytest.mark.release
@pytest.mark.parametrize(
    "jobs", [pytest.param("1", marks=for_release), "2", pytest.param("6", marks=for_release)]
)
def test_no_more_ranks_run_at_a_time_than_jobs_allows(
    federation: Any, three: Three, jobs: str
) -> None:
    federation.of(three("--sleep", "0.5"), rounds=1)
    process = federation.start("--jobs", jobs)
    most = 0
    while process.poll() is None:
        running = [
            path
            for path in federation.out.glob("children/linear-train-*/child.json")
            if '"Ready"' in path.read_text()
        ]
        most = max(most, len(running))
        time.sleep(0.05)
    assert most == min(int(jobs), 3)


@pytest.mark.release
def test_a_local_run_keeps_the_records_beyond_its_history(federation: Any) -> None:
    federation.of({"a": []}, rounds=3, history=2, pods="Resident")
    assert federation.run().returncode == 0
    assert [record["spec"]["round"] for record in federation.records] == [0, 1, 2, 3]


def test_a_record_has_the_costs_of_its_round_and_the_norms_of_its_updates(
    undisturbed: Any,
) -> None:
    status = undisturbed.records[3]["status"]
    phases = status["durations"]
    assert {"Training", "Aggregating"} <= phases.keys()
    assert all(seconds > 0 for seconds in phases.values())
    (path,) = undisturbed.out.glob("exchange/*/global/3/1/manifest.json")
    manifest = json.loads(path.read_text())
    accepted = {entry["participant"]: entry for entry in manifest["accepted"]}
    assert accepted.keys() == {"a", "b", "c"}
    for p in status["participants"]:
        assert p["norm"] == pytest.approx(accepted[p["name"]]["norm"], rel=6e-3)
        assert p["cosine"] == pytest.approx(accepted[p["name"]]["cosine"], abs=6e-3)
    norms = [p["norm"] for p in status["participants"]]
    found = status["measured"]["norms"]
    assert (found["least"], found["most"]) == (min(norms), max(norms))
    volume = os.statvfs(undisturbed.out)
    assert status["measured"]["exchangeSize"] == volume.f_blocks * volume.f_frsize
    assert 0 < status["measured"]["exchangeFree"] < status["measured"]["exchangeSize"]


def test_the_records_of_a_real_run_give_all_metrics(undisturbed: Any) -> None:
    records = [
        FederatedRound(
            name=one["metadata"]["name"],
            spec=RoundSpec.model_validate(one["spec"]),
            status=RoundStatus.model_validate(one["status"]),
        )
        for one in undisturbed.records[-2:]
    ]
    training = RunDir(undisturbed.out).read_training()
    telemetry = OperatorMetrics()
    telemetry.set_training(("here", "linear"), TrainingSnapshot.from_training(training, records))
    shown = set(re.findall(r"^(fedtrain_\w+)\{.*training=", telemetry.render().decode(), re.M))
    wanted = (name for name in TRAINING_METRICS if not re.search("^task_|_end_|baseline_", name))
    assert {f"fedtrain_{name}" for name in wanted} - shown == {
        "fedtrain_participant_missing",
        "fedtrain_participant_quarantined_until_round",
        "fedtrain_participant_rounds_lost",
        "fedtrain_round_accelerator_seconds",
        "fedtrain_round_lost_participants",
        "fedtrain_round_started_timestamp_seconds",
        "fedtrain_training_epsilon",
        "fedtrain_training_epsilon_bound",
        "fedtrain_training_epsilon_budget",
        "fedtrain_training_epsilon_second_total",
    }, "these need trouble, GPUs, a budget or a round in progress"
