"""What the coordinator and the owner see of a running task, with a real agent and gateway."""

import functools
import json
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from benchmarks.harness.coordinator import Coordinator, until
from fedoperator.api.consent import MetricsFilter
from fedoperator.cli.main import main
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import live_progress
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records import activity_file
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.storage import LOG_FILE
from fedtrain.contract import ParticipantTask, ProgressRecord, Role, progress_file, task_id
from tests.support.sites.agent import FORGES, HURRIED, Agent, agent, over
from tests.support.sites.http_proxy import HttpProxy, http_proxy
from tests.support.sites.offers import a_consent, an_offer
from tests.support.sites.owner_page import read_text, render_live
from tests.support.sites.privacy_limits import BUDGET

__all__ = ["agent"]  # a fixture
pytestmark = pytest.mark.processes

NAME = "digits.north"
REPORTS = '''
"""Takes steps until the file end-<round> appears. Its loss is the round's number."""

import itertools, os, time

import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(1000, np.float32)}
for rnd in rounds(model):
    for step in itertools.takewhile(lambda _: not os.path.exists(f"end-{rnd.number}"), range(9999)):
        time.sleep(0.05)
        rnd.report(step + 1, 9999, loss=rnd.number, tokens=100)
    rnd.submit(samples=10, metrics={"pid": os.getpid()})
'''


@pytest.fixture
def proxy(agent: Agent) -> Iterator[HttpProxy]:
    """Sees all requests of an agent whose progress is due more often."""
    with http_proxy(agent.coordinator.listening.getsockname()[1]) as made:
        agent.url, agent.program = made.url, (*HURRIED, "fedoperator.cli")
        yield made
        agent.close()


def start(agent: Agent, script: str, *options: str) -> None:
    (agent.home / "scripts" / "train.py").write_text(script)
    agent.start("--yes", *options)


def read_kept(coordinator: Coordinator, offer: Offer) -> dict[str, Any]:
    """The record that the gateway has for the coordinator."""
    path = coordinator.home(offer) / progress_file(offer.task.role)
    return json.loads(path.read_text()) if path.exists() else {}


def list_sent(proxy: HttpProxy) -> list[dict[str, Any]]:
    """The records that have left the site, before the gateway applies the gate too."""
    requests = proxy.passed + proxy.refused
    return [json.loads(one.body) for one in requests if one.path.endswith("/progress")]


def answer(agent: Agent, proxy: HttpProxy, **spec: Any) -> dict[str, Any]:
    """Change the consent, and return a record that the agent has sent since it read that."""
    consents = FileConsentStore(agent.out / "consents")
    consents.save(NAME, consents.read(NAME).spec.replace(**spec))
    before = len(list_sent(proxy))
    until(lambda: len(list_sent(proxy)) > before + 3)
    return list_sent(proxy)[-1]


@pytest.mark.promise
def test_the_coordinator_gets_step_and_speed_and_the_loss_only_by_consent(agent, proxy) -> None:
    start(agent, REPORTS)
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    until(lambda: "speed" in read_kept(agent.coordinator, offer), 60)
    kept = read_kept(agent.coordinator, offer)
    assert (kept["stage"], kept["total"], kept["unit"]) == ("Training", 9999, "Tokens")
    assert min(kept["step"], kept["speed"], kept["seconds_left"]) > 0
    until(lambda: "loss 1," in agent.said)
    assert not any("loss" in record for record in list_sent(proxy))

    assert answer(agent, proxy, live_loss=True)["loss"] == 1
    assert read_kept(agent.coordinator, offer)["loss"] == 1
    assert "loss" not in answer(agent, proxy, leaves=MetricsFilter(metrics=["accuracy"]))
    assert answer(agent, proxy, leaves=MetricsFilter(metrics=["loss"]))["loss"] == 1
    assert "loss" not in answer(agent, proxy, live_loss=None)


@pytest.mark.promise
def test_the_loss_of_a_sealed_update_stays_whatever_the_file_and_the_consent_say() -> None:
    offer = an_offer({"roster": "a" * 32, "sealing": {"holders": ["east", "west"], "bound": 1}})
    consent = Consent(name=NAME, spec=a_consent(offer).spec.replace(live_loss=True))
    record = ProgressRecord(uid=offer.task.uid, task=task_id(offer.task), step=3, loss=0.5)
    shared = live_progress.choose_shared(record, offer, consent)
    assert (shared.step, shared.loss) == (3, None)


@pytest.mark.real_python
@pytest.mark.promise
def test_with_a_budget_only_the_owner_sees_anything(agent, proxy, monkeypatch, capsys) -> None:
    budgeted = functools.partial(ParticipantTask, budget=BUDGET)
    monkeypatch.setattr("benchmarks.harness.coordinator.ParticipantTask", budgeted)
    start(agent, FORGES)
    model, offers = agent.coordinator.model(), list[Offer]()
    figures = "training, step 7/9, loss 0.25, 40 tokens/s, GPU 1 GiB, 3d0h left"
    for role in (role for role in Role if role.traits.reads_people):
        if offers:
            agent.coordinator.withdraw(offers[-1])
        offers.append(agent.coordinator.offer("north", model, role=role))
        until(lambda role=role: f"round 1: north ({role}): {figures}" in agent.said, 60)
        assert list_sent(proxy) == []
        assert read_kept(agent.coordinator, offers[-1]) == {}
    assert figures in read_text(render_live(agent.out), "running")
    assert main(["describe", str(agent.out)]) == 0
    assert figures in capsys.readouterr().out
    assert "step 7" not in (agent.out / LOG_FILE).read_text()

    agent.stop(signal.SIGKILL)
    assert "step 7" not in read_text(render_live(agent.out), "running")


@pytest.mark.release
def test_a_record_that_is_no_longer_written_grows_old(agent, proxy) -> None:
    start(agent, FORGES)
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    until(lambda: read_kept(agent.coordinator, offer).get("seconds_idle", 0) > 1, 30)
    assert not any("loss" in record for record in list_sent(proxy))


@pytest.mark.release
def test_a_warm_script_reports_each_of_its_tasks(agent, proxy) -> None:
    start(agent, REPORTS, "--resident=10m")
    model, pids = agent.coordinator.model(), set()
    for number in (1, 2):
        offer = agent.coordinator.offer("north", model, number=number, resident=True)
        until(lambda offer=offer: "step" in read_kept(agent.coordinator, offer), 60)
        assert read_kept(agent.coordinator, offer)["task"] == task_id(offer.task)
        until(lambda: activity_file.read(RunDir(agent.out)))
        (task,) = activity_file.read(RunDir(agent.out))[NAME].tasks
        assert task.round == number
        (agent.home / "scripts" / f"end-{number}").touch()
        pids.add(over(agent, offer).result["metrics"]["pid"])
        until(lambda: not any(one.tasks for one in activity_file.read(RunDir(agent.out)).values()))
    assert len(pids) == 1


@pytest.mark.release
def test_a_proxy_that_blocks_the_route_delays_nothing(agent, proxy) -> None:
    """Records that backed off would hold up the agent's reports, and take over a minute here."""
    proxy.refuse = lambda request: 502 if request.path.endswith("/progress") else None
    start(agent, REPORTS)
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    until(lambda: len(proxy.refused) > 14, 45)
    (agent.home / "scripts" / "end-1").touch()
    assert over(agent, offer).state == "Succeeded"


def test_a_site_speaks_only_for_its_own_task(coordinator, north, south) -> None:
    model = coordinator.model(number=5)
    own, other = (coordinator.offer(site, model) for site in (north, south))
    for site, offer in ((north, own), (south, other)):
        until(lambda s=site, o=offer: o.id in coordinator.ask(s, "GET", "offers").json["work"])
    record = ProgressRecord(uid="other", task=task_id(other.task), step=3).to_json()

    assert coordinator.ask(north, "POST", "offers", other.id, "progress", body=record).status == 410
    assert coordinator.ask(north, "POST", "offers", own.id, "progress", body=record).status == 204
    assert read_kept(coordinator, other) == {}
    kept = read_kept(coordinator, own)
    assert (kept["uid"], kept["task"], kept["step"]) == (own.task.uid, task_id(own.task), 3)
