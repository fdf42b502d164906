"""A site that is stopped in a slow private step saves its round, unless its owner withdraws."""

import functools
import json
import signal
import sys

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.cli import main
from fedoperator.protocol.offers import Offer
from fedoperator.sites.records.ledger.location import Location
from fedtrain.contract import ModelRef, ParticipantTask, Role
from fedtrain.privacy import ledger
from tests.support.privacy import slow_step
from tests.support.sites.agent import Agent, agent, over
from tests.support.sites.privacy_limits import BUDGET
from tests.support.tiers import for_release

__all__ = ["agent"]  # a fixture
pytestmark = [pytest.mark.processes, pytest.mark.linux, pytest.mark.real_python]

OPTIONS = "--yes", "--resident=10m"
WAITING, NOT_SAVED = "waiting up to", "was not saved"
RESIDENT = {"resident": True}
TWO_RANKS = {"command": ["torchrun", "train.py"], "processesPerNode": 2}
IN_A_SHELL = {"command": ["sh", "-c", f"{sys.executable} train.py; exit $?"]}


@pytest.fixture(autouse=True)
def _offer_budgets(monkeypatch: pytest.MonkeyPatch) -> None:
    budgeted = functools.partial(ParticipantTask, budget=BUDGET)
    monkeypatch.setattr("benchmarks.harness.coordinator.ParticipantTask", budgeted)


def reach_slow_step(agent: Agent, offered: dict, **environment: str) -> Offer:
    scripts, coordinator = agent.home / "scripts", agent.coordinator
    (scripts / "train.py").write_text(slow_step.SCRIPT)
    agent.start(*OPTIONS, **environment)
    initial = coordinator.offer("north", None, role=Role.INIT, number=0)
    assert over(agent, initial).state == "Succeeded", agent.said
    manifest = json.loads((coordinator.root / initial.task.output / "manifest.json").read_text())
    model = ModelRef(path=initial.task.output, digest=manifest["digest"])
    offer = coordinator.offer("north", model, **offered)
    slow_step.wait_for_pause(scripts)
    return offer


def a_repetition(name: str, to_all: bool, offered: dict, **environment: str):
    return pytest.param(to_all, offered, environment, id=name, marks=for_release)


@pytest.mark.promise
@pytest.mark.parametrize(
    ("to_all", "offered", "environment"),
    [
        pytest.param(True, RESIDENT, {"WORKERS": "1"}, id="all-resident-workers"),
        a_repetition("agent", False, {}),
        a_repetition("agent-ranks", False, TWO_RANKS | RESIDENT),
        a_repetition("all-ranks", True, TWO_RANKS),
        a_repetition("all-longer-than-torchrun-waits", True, TWO_RANKS, PAUSE="35"),
        a_repetition("all-shell", True, IN_A_SHELL),
        a_repetition("all-submitting", True, RESIDENT, PLACE="submit"),
    ],
)
def test_sigterm_in_a_step_of_12_seconds_repeats_no_step(agent, to_all, offered, environment):
    offer = reach_slow_step(agent, offered, **environment)
    process = agent.started[-1]
    slow_step.terminate([process.pid, *(agent.processes if to_all else ())])
    until(lambda: WAITING in agent.said or process.poll() is not None, 60)
    process.terminate()  # as a container's init does if it was signaled too
    assert process.wait(90) == 128 + signal.SIGTERM
    assert agent.processes == []

    agent.start(*OPTIONS, **environment)
    assert over(agent, offer).state == "Succeeded", agent.said
    assert slow_step.count_steps(agent.home / "scripts") == slow_step.STEPS
    lines = ledger.read(Location(agent.out, part="north").folder).lines
    assert sum(line.taken for line in lines) == slow_step.STEPS
    assert WAITING in agent.said
    assert NOT_SAVED not in agent.said


@pytest.mark.promise
@pytest.mark.parametrize(
    ("is_stopping", "offered"),
    [
        pytest.param(False, {}, marks=for_release),
        pytest.param(True, {}, marks=for_release),
        (True, RESIDENT),
    ],
)
def test_a_withdrawal_does_not_wait_for_the_step(agent, is_stopping, offered):
    offer = reach_slow_step(agent, offered, PAUSE="30")
    process = agent.started[-1]
    if is_stopping:
        process.terminate()
        until(lambda: WAITING in agent.said, 30)
    assert main.main(["consent", "digits.north", f"--out={agent.out}", "--refuse"]) == 0
    until(lambda: not agent.processes, 60)
    if is_stopping:
        assert process.wait(30) == 128 + signal.SIGTERM, agent.said
    logs = "".join(path.read_text() for path in (agent.out / "logs").iterdir())
    assert "stopped by SIGTERM before it finished" in logs
    assert "was saved" not in logs
    assert not (agent.coordinator.root / offer.task.output).exists()


@for_release
def test_a_second_ctrl_c_kills_and_the_agent_says_what_was_lost(agent):
    reach_slow_step(agent, {}, PAUSE="600")
    agent.started[-1].send_signal(signal.SIGINT)
    until(lambda: WAITING in agent.said, 30)
    agent.stop(signal.SIGINT)
    assert agent.processes == []
    assert NOT_SAVED in agent.said
