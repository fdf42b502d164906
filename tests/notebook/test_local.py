"""Tests runs that a notebook starts and follows on its own machine.

No process of the run outlives the notebook.
"""

import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import numpy as np
import pytest
import yaml
from safetensors import numpy as safetensors

from fedoperator.notebook import Failed, FederatedTraining, LocalRun, Refused, Round
from fedoperator.runtime import processes
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

Federation = Callable[..., FederatedTraining]


def left_of(out: Path) -> list[int]:
    return processes.find_marked(str(out.resolve() / "children"))


def wait_for(condition: Callable[[], object], seconds: float = 60.0) -> None:
    until = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < until, "it did not happen in time"
        time.sleep(0.02)


def numbers(rounds: Iterable[Round]) -> list[int]:
    return [rnd.number for rnd in rounds]


def test_rounds_come_in_order_as_they_end_and_the_run_prints_nothing_itself(
    folder: Path, federation: Federation, capfd: pytest.CaptureFixture[str]
) -> None:
    seen = []
    run = federation().run("out")
    for rnd in run:
        seen.append(rnd)
        at_least = yaml.safe_load((folder / "out" / "status.yaml").read_text())["round"]
        assert rnd.number <= at_least
    assert numbers(seen) == [1, 2, 3]
    assert [rnd.accepted for rnd in seen] == [("north", "south")] * 3
    assert [dict(rnd.missing) for rnd in seen] == [{}] * 3
    # The mean of the participants' data, 1 and 3, is 2; each round moves the model's `w` halfway to
    # this mean.
    assert [rnd.metrics["w"] for rnd in seen] == pytest.approx([1.0, 1.5, 1.75])
    assert seen[2].trained() == pytest.approx({"w": 2.0, "seen": 3.0})
    assert seen[0].samples == 20
    assert left_of(folder / "out") == []
    assert "Succeeded" in repr(run)
    assert capfd.readouterr() == ("", "")


def test_its_model_is_the_file_that_the_status_names(undisturbed: Path) -> None:
    run = LocalRun(undisturbed)
    model = run.model()
    status = yaml.safe_load((undisturbed / "status.yaml").read_text())
    path = undisturbed / "exchange" / status["globalModel"]["path"]
    expected = safetensors.load_file(path)
    assert model.keys() == expected.keys()
    assert all(np.array_equal(model[name], expected[name]) for name in expected)
    assert (run.status.phase, run.rounds[-1].digest) == (
        "Succeeded",
        status["globalModel"]["digest"],
    )
    assert run.model(exchange=undisturbed / "exchange").keys() == expected.keys()


def test_a_run_that_is_over_gives_its_rounds_again(
    undisturbed: Path, federation: Federation
) -> None:
    assert numbers(LocalRun(undisturbed)) == [1, 2, 3]
    again = federation().run(undisturbed, scripts=undisturbed.parent)
    assert numbers(again) == numbers(again) == [1, 2, 3]


@for_release
def test_leaving_the_loop_ends_the_processes_and_the_next_run_ends_as_fedtrain_run_does(
    undisturbed: Path, folder: Path, federation: Federation
) -> None:
    run = federation(sleep=0.5).run("out")
    for _ in run:
        break
    assert left_of(folder / "out") == []
    assert run.status.phase != "Succeeded"
    again = federation(sleep=0.5).run("out")
    assert numbers(again) == [1, 2, 3]
    assert again.rounds[-1].digest == LocalRun(undisturbed).rounds[-1].digest
    assert all(p.attempt == 1 for rnd in again.rounds for p in rnd.participants)


SLEEPER = {"image": "mean", "command": ["sh", "-c", "touch begun; exec sleep 60"]}
"""A trainer whose script sleeps for a minute if no signal ends it. The file `begun` shows that the
script runs.
"""

NOTEBOOK = """
import signal
from fedoperator.notebook import FederatedTraining
run = FederatedTraining.from_yaml("federation.yaml").run("out")
signal.signal(signal.SIGINT, signal.default_int_handler)  # which a job in the background lacks
print("begun", flush=True)
{then}
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("number", "then"),
    [
        (signal.SIGINT, "for rnd in run: pass"),
        (signal.SIGINT, "import time; time.sleep(60)"),
        (signal.SIGKILL, "for rnd in run: pass"),
    ],
    ids=["an interrupt in the loop", "an interrupt elsewhere", "a kernel that is killed"],
)
@pytest.mark.linux
def test_its_processes_end_with(
    number: int, then: str, folder: Path, federation: Federation
) -> None:
    (folder / "federation.yaml").write_text(federation(trainer=SLEEPER).to_yaml())
    kernel = subprocess.Popen(
        [sys.executable, "-c", NOTEBOOK.format(then=then)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    wait_for((folder / "begun").exists)
    assert left_of(folder / "out")
    kernel.send_signal(number)
    _, err = kernel.communicate(timeout=30)
    wait_for(lambda: left_of(folder / "out") == [], seconds=20)
    if number == signal.SIGINT:
        assert err.splitlines()[-1] == "KeyboardInterrupt"


@pytest.mark.release
def test_it_runs_from_any_thread(folder: Path, federation: Federation) -> None:
    seen: list[int] = []
    run = federation(rounds=1, participants=["north"]).run
    thread = threading.Thread(target=lambda: seen.extend(numbers(run("out"))))
    handler = signal.getsignal(signal.SIGINT)
    thread.start()
    thread.join(120)
    assert seen == [1]
    assert signal.getsignal(signal.SIGINT) is handler


@pytest.mark.release
def test_a_folder_in_which_another_works_is_refused(folder: Path, federation: Federation) -> None:
    run = federation(trainer=SLEEPER).run("out")
    with pytest.raises(Refused, match="another `fedtrain run` is using"):
        federation().run("out")
    run.stop()
    assert left_of(folder / "out") == []


@pytest.mark.release
def test_a_failed_training_gives_the_reason(folder: Path, federation: Federation) -> None:
    spec = {"participants": ["north"], "quorum": {"onMiss": "Fail"}}
    run = federation(fail=2, rounds=2, retries=0, **spec).run("out")
    seen = []
    with pytest.raises(Failed) as failed:
        seen.extend(numbers(rnd for rnd in run))
    assert failed.value.reason == run.status.reason
    assert str(failed.value) == f"{run.status.reason}: {run.status.message}"
    assert numbers(run.rounds) == [1]


@pytest.mark.release
def test_a_blocked_training_warns_and_is_ended_after_a_while(
    folder: Path, federation: Federation
) -> None:
    run = federation(rounds=1, model={"claimName": "weights", "path": "llm"})
    (folder / "weights").mkdir()
    begun = run.run("out", claims={"weights": "weights"}, give_up_after="1s")
    with pytest.warns(UserWarning, match="Blocked"), pytest.raises(Failed) as failed:
        begun.wait()
    assert failed.value.reason == "Blocked"
    assert "run it again to resume" in str(failed.value)


@pytest.mark.parametrize(
    ("more", "sentence"),
    [
        ({"claims": {"weights": "nowhere"}}, "claims['weights']: nowhere is not a folder"),
        ({"give_up_after": "soon"}, "give_up_after: 'soon' is not a duration"),
    ],
)
def test_a_wrong_option_of_a_run_gives_a_clear_error(
    more: dict, sentence: str, folder: Path, federation: Federation
) -> None:
    with pytest.raises(Refused) as refused:
        federation().run("out", **more)
    assert str(refused.value).startswith(sentence)
    assert not (folder / "out").exists()


def test_a_claim_that_the_machine_lacks_is_refused_at_once(
    folder: Path, federation: Federation
) -> None:
    training = federation(model={"claimName": "weights", "path": "llm"})
    with pytest.raises(Refused, match=r"model\.claimName: weights is not on this machine"):
        training.run("out")


def test_a_folder_without_a_training_is_refused(folder: Path) -> None:
    with pytest.raises(Refused, match=r"no training found in .*nowhere"):
        LocalRun("nowhere")


def test_a_model_that_is_not_kept_any_more_gives_a_clear_error(undisturbed: Path) -> None:
    run = LocalRun(undisturbed)
    assert run.rounds[2].model().keys() == {"b", "w"}
    with pytest.raises(Refused, match=r"round 1 is not at .*spec\.keep\.last and spec\.keep\.best"):
        run.rounds[0].model()
