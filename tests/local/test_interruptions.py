"""`fedtrain run` continues after an interruption at any point, and leaves no process running."""

import re
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.support.privacy import slow_step

pytestmark = [pytest.mark.processes, pytest.mark.real_python]


@pytest.mark.smoke
def test_killed_again_and_again_it_ends_with_the_same_bytes(
    undisturbed: Any, federation: Any
) -> None:
    federation.like_undisturbed(rounds=2)
    for number in (0, 1, 2):
        code = federation.kill_after(lambda number=number: federation.round >= number)
        assert code == -signal.SIGKILL
    assert federation.run("--jobs", "1").returncode == 0
    path = undisturbed.records[2]["status"]["globalModel"]["path"]
    assert federation.model.read_bytes() == (undisturbed.out / "exchange" / path).read_bytes()
    assert all(p["attempt"] == 1 for r in federation.records for p in r["status"]["participants"])


def hold_round(federation: Any) -> Path:
    """Keep the script in its round until the returned file is deleted."""
    script = federation.folder / "train.py"
    wait = "while os.path.exists('hold'): time.sleep(0.05)"
    script.write_text(script.read_text().replace("time.sleep(args.sleep)", wait))
    hold = federation.folder / "hold"
    hold.touch()
    return hold


@pytest.mark.release
def test_a_stopped_run_leaves_no_process_says_how_to_continue_and_counts_no_failure(
    federation: Any,
) -> None:
    federation.of({"a": []}, rounds=1, retries=0)
    hold = hold_round(federation)
    log = federation.out / "logs" / "linear-train-1-a-1.log"
    for stops, number in enumerate((signal.SIGINT, signal.SIGTERM), start=1):
        process = federation.start()
        federation.wait_for(
            lambda stops=stops: log.exists() and log.read_text().count("says") == stops
        )
        process.send_signal(number)
        _, err = process.communicate(timeout=20)
        assert process.returncode == 128 + number
        assert "rerun the same command" in err
        assert "the round of a was not saved" in err, "the script does not call rnd.resume"
        assert federation.processes == []
    hold.unlink()
    assert federation.run().returncode == 0
    assert [p["state"] for p in federation.records[1]["status"]["participants"]] == ["Accepted"]


@pytest.mark.release
def test_a_run_that_is_resumed_years_later_misses_no_deadline(federation: Any) -> None:
    federation.of({"a": []}, rounds=1, quorum={"deadline": "1h", "onMiss": "Fail"})
    hold = hold_round(federation)
    log = federation.out / "logs" / "linear-train-1-a-1.log"

    def is_running() -> bool:
        return federation.records[1]["status"]["participants"][0]["state"] == "Running"

    federation.kill_after(lambda: log.exists() and "says" in log.read_text() and is_running())
    assert is_running()
    for file in (*federation.out.glob("rounds/*.yaml"), *federation.out.glob("pauses.json")):
        file.write_text(re.sub(r"20\d\d(?=-\d\d-\d\dT)", "2020", file.read_text()))
    resumed = federation.start()
    federation.wait_for(lambda: log.read_text().count("says") == 2 or resumed.poll() is not None)
    hold.unlink()
    resumed.communicate(timeout=120)
    assert resumed.returncode == 0


@pytest.mark.release
@pytest.mark.linux
@pytest.mark.parametrize(("to_all", "pods"), [(False, "PerRound"), (True, "Resident")])
def test_sigterm_in_a_step_of_12_seconds_repeats_no_step(
    federation: Any, to_all: bool, pods: str
) -> None:
    (federation.folder / "train.py").write_text(slow_step.SCRIPT)
    federation.of(rounds=1, pods=pods, privacy={"budget": {"epsilon": 3, "delta": 1e-5}})
    federation.change(participants=[{"name": "a", "scratch": {"claimName": "a"}}])
    process = federation.start()
    slow_step.wait_for_pause(federation.folder)
    slow_step.terminate([process.pid, *(federation.processes if to_all else ())])
    _, err = process.communicate(timeout=90)
    assert federation.run().returncode == 0
    assert slow_step.count_steps(federation.folder) == slow_step.STEPS
    assert "waiting up to" in err
    assert "not saved" not in err


@pytest.mark.release
@pytest.mark.linux
def test_a_process_that_heeds_no_signal_is_ended_by_the_next_run(federation: Any) -> None:
    federation.of({"a": ["--sleep", "600", "--stubborn"]}, rounds=1)
    log = federation.out / "logs" / "linear-train-1-a-1.log"
    federation.kill_after(lambda: log.exists() and "says" in log.read_text())
    left = set(federation.processes)
    assert left, "the script ignores the SIGTERM that the end of fedtrain run sends"
    federation.start()
    federation.wait_for(lambda: not left & set(federation.processes))


@pytest.mark.release
@pytest.mark.linux
def test_a_second_run_in_one_folder_is_refused(federation: Any) -> None:
    federation.of({"a": []}, trainer={"image": "x", "command": ["sleep", "30"]})
    federation.start()
    federation.wait_for(lambda: bool(federation.processes))
    second = federation.run()
    assert second.returncode == 1
    assert len(second.stderr.splitlines()) == 1
    assert "another `fedtrain run` is using" in second.stderr
