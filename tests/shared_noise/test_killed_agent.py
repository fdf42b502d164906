"""A real agent and its task are killed in a round with shared noise, which still makes a model."""

import functools
import signal

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.runtime import processes
from fedoperator.sites.records.ledger.location import Location
from fedtrain.contract import (
    IDENTITY_ENV,
    ROOT_ENV,
    SCRATCH_ENV,
    TASK_ENV,
    UPDATE_FILE,
    ParticipantTask,
)
from fedtrain.privacy import accounting, ledger
from tests.support.privacy.sharing import SharingFederation, script
from tests.support.sites.agent import agent, is_over, over
from tests.support.sites.audit_logs import read_entries
from tests.support.sites.privacy_limits import privacy
from tests.support.sites.shared_noise import coordinator
from tests.support.tiers import for_release

__all__ = ["agent", "coordinator"]  # fixtures
pytestmark = [pytest.mark.processes, for_release]

WAITS_AFTER_THE_CHARGE = """
import sys, time
from pathlib import Path

sys.path.insert(0, {repository!r})
from fedtrain.privacy.budget import SharedBudget
from tests.support.privacy.sharing import script

spend, mark = SharedBudget.spend, Path({mark!r})


def spend_and_wait(budget):
    epsilon = spend(budget)
    if not mark.exists():
        mark.touch()
        time.sleep(600)
    return epsilon


SharedBudget.spend = spend_and_wait
script()()
"""


@pytest.mark.linux
def test_the_lost_update_counts_only_in_the_second_total(agent, monkeypatch, tmp_path, request):
    class AtCoordinator(SharingFederation):
        root = agent.coordinator.root

    monkeypatch.setattr("benchmarks.harness.sealed_federation.UID", agent.coordinator.uid)
    federation = AtCoordinator(folder=tmp_path / "others", patch=monkeypatch, rate=0.5)
    for name in federation.names[1:]:
        federation.take_part(name, script())
    for name in (TASK_ENV, ROOT_ENV, SCRATCH_ENV, IDENTITY_ENV):
        monkeypatch.delenv(name)
    task, mark = federation.train_task("north"), tmp_path / "charged"
    text = WAITS_AFTER_THE_CHARGE.format(repository=str(request.config.rootpath), mark=str(mark))
    (agent.home / "scripts" / "train.py").write_text(text)
    fields = {name: getattr(task, name) for name in ("budget", "shared_noise", "roster", "sealing")}
    shared = functools.partial(ParticipantTask, **fields)
    monkeypatch.setattr("benchmarks.harness.coordinator.ParticipantTask", shared)
    offer = agent.coordinator.offer("north", federation.model, strategy="FedAdam")
    (agent.out / "scratch").mkdir()
    privacy("limit", 8, "--folder", agent.out / "scratch")
    options = "--yes", f"--identity={federation.folder / 'identities' / 'north'}"

    agent.start(*options)
    until(lambda: mark.exists() or is_over(agent, offer), 60)
    assert mark.exists(), agent.said
    agent.stop(signal.SIGKILL)
    processes.kill(str(agent.out / "children"))
    assert not list((federation.root / "updates" / "north").rglob(UPDATE_FILE))
    agent.start(*options)
    assert over(agent, offer).state == "Succeeded", agent.said

    first = federation.model
    federation.finish_round()
    assert federation.model.digest != first.digest
    share, found = federation.share, ledger.read(Location(agent.out).folder).totals(1e-5)
    assert found.sealed == accounting.epsilon([(share.noise, 0.5, 1)], 1e-5)
    assert found.unsealed == accounting.epsilon([(share.deviation, 0.5, 2)], 1e-5)
    (sent,) = read_entries(agent.out, "result")
    assert (sent["epsilon"], sent["noise"]) == (pytest.approx(found.sealed), "shared")
