"""`fedtrain run` explains failures in sentences, and reacts to them as the operator does."""

from collections.abc import Callable
from typing import Any

import pytest

pytestmark = pytest.mark.processes

Three = Callable[..., dict[str, list[str]]]


def _by_name(record: dict[str, Any]) -> dict[str, dict[str, Any]]:
    return {p["name"]: p for p in record["status"]["participants"]}


def test_a_script_that_raises_is_tried_again_and_then_left_out(federation: Any) -> None:
    federation.of({"a": [], "b": ["--raise-in", "1"]}, rounds=2, retries=1)
    result = federation.run()
    assert result.returncode == 0, result.stderr
    failed = _by_name(federation.records[1])["b"]
    assert (failed["state"], failed["attempt"], failed["failures"]) == ("Failed", 2, 2)
    assert "ValueError: no luck in round 1 (train.py:" in failed["message"]
    assert "logs/linear-train-1-b-2.log" in failed["message"]
    assert "ValueError: no luck in round 1" in result.stderr
    assert "round 1/2  accepted 1/2" in result.stdout
    assert _by_name(federation.records[2])["b"]["state"] == "Accepted"


def test_forgetting_to_submit_fails_at_once_with_the_remedy(federation: Any) -> None:
    result = federation.of({"a": ["--forget"], "b": ["--forget"]}).run()
    assert result.returncode == 1
    last = result.stderr.splitlines()[-1]
    assert last.startswith("Failed: NoSubmit")
    assert "rnd.submit" in last
    # The run prints the reason NoSubmit once for each participant, and in its last line.
    assert sum(line.startswith("NoSubmit") for line in result.stderr.splitlines()) <= 2
    assert federation.status["phase"] == "Failed"


@pytest.mark.release
def test_a_late_participant_is_left_out(federation: Any) -> None:
    people = {"a": [], "b": ["--sleep", "60"]}
    federation.of(people, rounds=1, quorum={"minimum": 1, "deadline": "8s"})
    assert federation.run("--jobs", "4").returncode == 0
    states = {name: p["state"] for name, p in _by_name(federation.records[1]).items()}
    assert states == {"a": "Accepted", "b": "Late"}
    assert federation.processes == []


@pytest.mark.release
def test_a_run_whose_scripts_all_fail_ends_without_waiting(federation: Any) -> None:
    """If all scripts fail, the run ends well before the ten minutes of --give-up-after."""
    fails = ["--raise-in", "1"]
    federation.of({"a": fails, "b": fails}, rounds=1, retries=0)
    result = federation.run()
    assert result.returncode == 3
    last = result.stderr.splitlines()[-1]
    assert last.startswith("Blocked: QuorumMissed: ")
    assert "a: ScriptFailed; b: ScriptFailed;" in last
    for name in "ab":
        assert result.stderr.count(f"logs/linear-train-1-{name}-1.log") == 1, (
            "the log is named once"
        )
    assert "rerun the same command" in last
    assert federation.run().returncode == 3
    assert (federation.out / "logs" / "linear-train-1-a-2.log").exists(), "the next run tries again"


def test_an_initial_model_that_always_fails_ends_the_run_after_its_retries(
    federation: Any,
) -> None:
    federation.of({"a": []}, retries=1)
    (federation.folder / "train.py").write_text("import nowhere\n")
    result = federation.run()
    assert result.returncode == 3
    assert result.stderr.splitlines()[-1].startswith("Blocked: ScriptFailed")
    assert result.stderr.count("participant a: ModuleNotFoundError: No module named 'nowhere'") == 2


@pytest.mark.release
def test_a_blocked_run_does_not_give_up_during_an_attempt(federation: Any) -> None:
    script = federation.of({"a": []}, rounds=1, retries=1).folder / "train.py"
    fails_once = """
import json, os, time
if (task := json.loads(os.environ["FEDTRAIN_TASK"]))["role"] == "init":
    assert task["attempt"] > 1
    time.sleep(4)
"""
    script.write_text(fails_once + script.read_text())
    result = federation.run("--give-up-after", "4s")
    assert result.returncode == 0, result.stderr
    assert "AssertionError" in result.stderr


@pytest.mark.release
def test_a_checkpoint_that_cannot_be_read_ends_the_run_at_once(
    federation: Any, three: Three
) -> None:
    (federation.folder / "model.pt").write_bytes(b"PK\x03\x04 as torch.save writes")
    federation.of(three(), rounds=1, model={"claimName": "weights", "path": "model.pt"})
    result = federation.run("--claim", f"weights={federation.folder}")
    assert result.returncode == 3
    assert "was written by torch.save" in result.stderr
    assert federation.run("--claim", f"weights={federation.folder}").returncode == 3
    assert (federation.out / "logs" / "linear-init-0-2.log").exists(), "the next run tries again"


@pytest.mark.release
def test_a_suspended_training_waits_for_the_file_to_change(federation: Any) -> None:
    federation.of({"a": []}, rounds=1, suspend=True)
    suspended = federation.run()
    assert suspended.returncode == 3
    assert "spec.suspend" in suspended.stderr
    federation.change(suspend=False)
    assert federation.run().returncode == 0
    assert federation.status["observedGeneration"] == 2


def test_a_file_that_a_cluster_would_refuse_is_refused_without_a_folder(
    federation: Any, three: Three
) -> None:
    result = federation.of(three(), rounds=-1, retrys=2).run()
    assert result.returncode == 1
    assert "spec.rounds" in result.stderr
    assert "did you mean retries?" in result.stderr
    assert not federation.out.exists()


def test_a_change_that_a_cluster_would_refuse_is_refused(copied: Any) -> None:
    copied.change(seed=3)
    changed = copied.run()
    assert changed.returncode == 1
    assert "spec.seed" in changed.stderr


def test_a_folder_of_another_training_is_refused(copied: Any) -> None:
    copied.file.write_text(copied.file.read_text().replace("name: linear", "name: other"))
    refused = copied.run()
    assert refused.returncode == 1
    assert "--out already contains training linear" in refused.stderr


def test_a_command_that_is_not_there_is_named(federation: Any, three: Three) -> None:
    trainer = {"image": "x", "command": ["no-such-program"]}
    result = federation.of(three(), trainer=trainer).run("--give-up-after", "1s")
    assert result.returncode == 1
    assert "'no-such-program' cannot be started" in result.stderr


@pytest.mark.release
def test_a_script_that_fails_after_its_update_was_rejected_ends_the_run(federation: Any) -> None:
    script = federation.of({"a": []}, rounds=1, retries=0, pods="PerRound").folder / "train.py"
    damage = """
    for file in out.glob("exchange/*/updates/a/1/1/*.safetensors"):
        data = file.read_bytes()
        file.unlink()
        file.write_bytes(data[:-1])
"""
    fail = """
import pathlib
out = pathlib.Path("out")
if list(out.glob("logs/*aggregate*")):
    raise ValueError("no second time")
"""
    script.write_text(fail + script.read_text() + damage)
    process = federation.start()
    _, stderr = process.communicate(timeout=60)
    assert process.returncode == 3
    assert "no second time" in stderr
    status = federation.records[1]["status"]
    assert (status["phase"], status["aggregation"]["state"]) == ("Training", "Retrying")
