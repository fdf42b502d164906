"""Agents and images from before shared noise send nothing for such a task, and say why.

They would otherwise take it for a training with local noise, whose update the aggregator would
mistake for a gradient.
"""

import json
import os
import subprocess
import sys

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.protocol.offers import VERSION
from fedtrain import contract
from fedtrain.contract import Exit, Role
from fedtrain.identity.__main__ import main as keys
from tests.support.releases import unpack_release
from tests.support.sites.agent import SCRIPT, agent, over, reason
from tests.support.sites.checks import amend, make_identity
from tests.support.sites.offers import an_offer
from tests.support.sites.shared_noise import (
    BUDGET,
    HOLDERS,
    PARTIES,
    SEALING,
    coordinator,
    offer_shared_noise,
)

__all__ = ["agent", "coordinator"]  # fixtures

pytestmark = [pytest.mark.processes, pytest.mark.promise]

SHARED = {"budget": BUDGET, "shared_noise": {"rate": 0.5}}
SEALED = SEALING | {"bound": 100.0}


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return unpack_release("216ec15e", tmp_path_factory.mktemp("released") / "code")


def list_updates(coordinator):
    found = coordinator.root.rglob(contract.UPDATE_FILE)
    return [str(path.parent.relative_to(coordinator.root)) for path in found]


def test_a_released_agent_with_a_roster_that_it_can_read_says_that_it_is_too_old(
    agent, released, tmp_path
):
    coordinator, roster = agent.coordinator, make_identity(tmp_path / "id", PARTIES, HOLDERS)
    shared = offer_shared_noise(coordinator, coordinator.model(), roster)
    # The same agent does take part in an ordinary sealed round with this roster.
    plain = coordinator.offer("north", coordinator.model(1), number=2)
    plain = amend(coordinator, plain, roster=roster, sealing=SEALED)
    agent.start("--yes", f"--identity={tmp_path / 'id'}", PYTHONPATH=released)
    until(lambda: reason(agent, shared) == "AgentTooOld", 60)
    assert over(agent, plain).state == "Succeeded"
    assert list_updates(coordinator) == [plain.task.output]
    assert reason(agent, shared) == "AgentTooOld"


def test_a_released_image_under_a_new_agent_sends_nothing_and_is_called_too_old(
    agent, released, tmp_path
):
    coordinator = agent.coordinator
    roster = make_identity(tmp_path / "id", PARTIES, HOLDERS, colluders=1)
    image = [{"name": "PYTHONPATH", "value": released}]
    offer = offer_shared_noise(coordinator, coordinator.model(), roster, env=image)
    agent.start("--yes", f"--identity={tmp_path / 'id'}")
    progress = over(agent, offer)
    assert (progress.state, progress.reason, progress.exit) == ("Failed", "BadTask", Exit.CONTRACT)
    assert "too old" in progress.message
    assert list_updates(coordinator) == []


def run_released(released, *words, **environment):
    environment = os.environ | {"PYTHONPATH": released} | environment
    command = [sys.executable, "-P", *words]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)


def test_a_released_agent_also_rejects_it_in_an_offer_of_a_version_that_it_knows(released):
    document = an_offer(SHARED).to_document() | {"version": VERSION}
    code = "import json, sys; from fedoperator.resources.site_protocol import Offer; "
    code += "Offer.from_document(json.loads(sys.argv[1]))"
    last = run_released(released, "-c", code, json.dumps(document)).stderr.splitlines()[-1]
    assert "InvalidOffer" in last
    assert "shared_noise" in last


@pytest.mark.parametrize(
    ("role", "words"),
    [
        (Role.TRAIN, ["-m", "fedtrain.launch", "--", sys.executable, "-c", SCRIPT]),
        (Role.TRAIN, ["-c", SCRIPT]),
        (Role.OPEN, ["-m", "fedtrain.sealing"]),
    ],
    ids=["launcher", "script", "key holder"],
)
def test_a_released_image_with_a_roster_that_it_can_read_writes_nothing(
    released, tmp_path, role, words
):
    roster = make_identity(tmp_path / "id", ("hospital-a", "south"), ("hospital-a", "south"))
    task = an_offer(SHARED | {"role": role, "roster": roster, "sealing": SEALED}).task
    (root := tmp_path / "exchange").mkdir()
    variables = {
        contract.TASK_ENV: contract.encode_task(task),
        contract.ROOT_ENV: str(root),
        contract.SCRATCH_ENV: str(root),
        contract.IDENTITY_ENV: str(tmp_path / "id"),
        contract.MESSAGE_ENV: str(tmp_path / "message"),
    }
    ended = run_released(released, *words, **variables)
    assert ended.returncode != 0
    assert "does not fit this version of fedtrain" in ended.stderr
    assert "shared_noise" in ended.stderr
    assert list(root.iterdir()) == []


def test_other_rosters_stay_as_released_and_released_code_refuses_a_new_one(
    released, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    for name in PARTIES:
        assert keys(["make", name]) == 0
    words = ["roster", "--holders=north,south", *(f"{name}.pub" for name in PARTIES)]
    old = run_released(released, "-m", "fedtrain.identity", *words)
    capsys.readouterr()
    assert keys(words) == old.returncode == 0
    assert tuple(capsys.readouterr()) == (old.stdout, old.stderr)  # the roster, and its fingerprint

    assert keys([*words, "--colluders=1"]) == 0
    (tmp_path / "roster.json").write_text(capsys.readouterr().out)
    refused = run_released(released, "-m", "fedtrain.identity", "fingerprint", "roster.json")
    assert (refused.returncode, "upgrade fedtrain" in refused.stderr) == (1, True)
