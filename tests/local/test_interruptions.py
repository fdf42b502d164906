"""`fedtrain run` continues after an interruption at any point, and leaves no process running."""

import signal
from typing import Any

import pytest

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


def test_a_stopped_run_leaves_no_process_says_how_to_continue_and_counts_no_failure(
    federation: Any,
) -> None:
    federation.of({"a": ["--sleep", "2"]}, rounds=1, retries=0)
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
        assert federation.processes == []
    assert federation.run().returncode == 0
    assert [p["state"] for p in federation.records[1]["status"]["participants"]] == ["Accepted"]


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
