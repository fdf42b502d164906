"""A key holder's opener takes its tasks from the hub, and trusts each as little as its first."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.harness.sealed_federation import SealedFederation, updates
from fedtrain import contract
from fedtrain.contract import Exit, Message, ParticipantTask, Role, encode_task, task_id
from tests.support.hub_connections import PATIENCE
from tests.support.hub_process import TRAINER, Hub, hub, report

__all__ = ["hub"]  # fixtures

pytestmark = [pytest.mark.processes, pytest.mark.real_python]

NAMES, SHAPES = ("a", "b", "c", "d"), {"w": (10,)}


class Opener:
    """The opener of key holder a, which has opened round 1."""

    def __init__(self, hub: Hub, federation: SealedFederation) -> None:
        self.federation, self.operator = federation, hub.operator()
        self.first = self.gather(1)
        variables = {
            "PYTHONPATH": TRAINER,
            contract.TASK_ENV: encode_task(self.first),
            contract.ROOT_ENV: federation.root,
            contract.IDENTITY_ENV: federation.folder / "identities" / "a",
            contract.SCRATCH_ENV: federation.folder / "scratch" / "a",
            contract.MESSAGE_ENV: federation.folder / "opener.json",
            contract.HUB_ENV: f"127.0.0.1:{hub.port}",
            contract.CARRIER_ENV: "opener",
        }
        environment = os.environ | {name: str(value) for name, value in variables.items()}
        self.process = subprocess.Popen([sys.executable, "-m", "fedtrain.sealing"], env=environment)

    def gather(self, number: int) -> ParticipantTask:
        """Add up a round's updates, and return the task that opens them."""
        for name, delta in updates(NAMES, SHAPES).items():
            self.federation.train(name, delta, number=number)
        self.federation.gather(NAMES, number=number)
        return self.federation.open_task("a", ["a"], number=number)

    def send(self, task: ParticipantTask) -> None:
        entry = {"carrier": "opener", "task": encode_task(task)}
        self.operator.say({"tasks": {task_id(task): entry}, "round": task.round})

    def wait_for_result(self, task: ParticipantTask) -> dict[str, str]:
        while True:
            found = self.operator.heard(task_id(task))["reports"][task_id(task)]
            if found["state"] == "Succeeded":
                return found["result"]

    def wait_for_exit(self) -> tuple[int, Message]:
        code = self.process.wait(PATIENCE)
        return code, Message.decode((self.federation.folder / "opener.json").read_text())


@pytest.fixture
def opener(hub: Hub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Opener]:
    federation = SealedFederation(
        folder=tmp_path, patch=monkeypatch, names=NAMES, shapes=SHAPES, holders=2
    )
    made = Opener(hub, federation)
    try:
        yield made
    finally:
        made.process.kill()
        made.process.wait()


def test_one_process_opens_all_rounds_and_ends_with_its_first_result(opener: Opener) -> None:
    first = opener.wait_for_result(opener.first)
    opener.send(task := opener.gather(2))
    assert opener.wait_for_result(task) != first
    opener.federation.open("b", ["b"], number=2)
    opener.federation.publish([("a", 1), ("b", 1)], number=2)
    mean = sum(delta["w"] for delta in updates(NAMES, SHAPES).values()) / len(NAMES)
    assert opener.federation.tensor("w") == pytest.approx(mean, abs=1e-6)
    opener.operator.say({"tasks": {}, "round": 2, "over": True})
    assert opener.wait_for_exit() == (Exit.OK, Message(result=first))


def test_it_refuses_a_second_set_of_a_round(opener: Opener) -> None:
    opener.wait_for_result(opener.first)
    opener.federation.gather(NAMES[:3], attempt=2)
    opener.send(task := opener.federation.open_task("a", ["a"], attempt=2, n=2))
    code, message = opener.wait_for_exit()
    assert (code, message.reason) == (Exit.CONTRACT, "SetChanged")
    assert not (opener.federation.root / task.output).exists()


def test_it_does_nothing_but_open(opener: Opener) -> None:
    opener.send(opener.federation.task(Role.TRAIN, "a", 2, 1, "updates/a/2/1"))
    code, message = opener.wait_for_exit()
    assert (code, message.reason) == (Exit.CONTRACT, "BadTask")


def test_sigterm_ends_it_while_it_waits(opener: Opener) -> None:
    opener.wait_for_result(opener.first)
    opener.process.send_signal(signal.SIGTERM)
    code, message = opener.wait_for_exit()
    assert (code, message.reason) == (Exit.TRY_AGAIN, "Terminated")


def test_the_hub_remembers_an_uninvited_script_however_often_its_opener_reports(hub: Hub) -> None:
    """Otherwise the operator would think that the script is still at its first task."""
    operator, participant = hub.operator(), hub.participant("a")
    participant.say(report("train/1/a/1", state="Succeeded"))
    for number in range(1, 21):
        participant.say(report(f"open/{number}/a/1", state="Succeeded"))
    assert operator.heard("open/20/a/1")
    operator.say({"tasks": {"open/21/a/1": {"carrier": "uid", "task": "next"}}, "round": 21})
    assert participant.heard("next")
    known = hub.operator().heard("prepare/0")["reports"]
    assert known.keys() == {"prepare/0//1", "train/1/a/1", "open/19/a/1", "open/20/a/1"}
