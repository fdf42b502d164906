"""On a cluster, the owner finds the progress of tasks in the consent's status. The tests write the
launcher's file, because no pods run here."""

import asyncio
import contextlib
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from benchmarks.harness.coordinator import PATHS
from fedoperator.client.kube import KubeClient
from fedoperator.owner.page import document
from fedoperator.owner.state.reader import ClusterReader
from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import Offer
from fedoperator.resources.metadata import Object
from fedoperator.rounds.observed import WorkloadState
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import live_progress
from fedoperator.sites.agent.consent.cluster_store import ClusterConsentStore
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.terminal import Terminal
from fedoperator.sites.records import storage
from fedtrain.contract import ProgressRecord, Stage, task_id
from tests.support.sites.agent import HURRIED
from tests.support.sites.cluster_agent import IMAGE, TRAIN, agent, coordinator
from tests.support.sites.cluster_gateway import until
from tests.support.sites.offers import NOW, a_consent, an_offer
from tests.support.sites.owner_page import read_text
from tests.support.sites.workload_status import CHILD

__all__ = ["agent", "coordinator"]  # fixtures


def write_record(root: Path, offer: Offer, step: int) -> None:
    record = ProgressRecord(
        uid=offer.task.uid, task=task_id(offer.task), stage=Stage.TRAINING, step=step, total=900
    )
    path = storage.progress_path(RunDir(root), offer, for_owner=True)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(replace(record, loss=0.25).to_json())


@pytest.mark.release
@pytest.mark.apiserver
async def test_kubectl_and_the_page_show_a_task_while_it_runs(agent, kubectl) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    await agent.allow(offer)
    await until(agent.job)
    await agent.harness.mark_ready(TRAIN)
    agent.kill()
    write_record(agent.claim, offer, 7)
    module, namespace = agent.process.args.index("-m") + 1, agent.harness.namespace
    agent.process = await asyncio.to_thread(
        subprocess.Popen,
        [sys.executable, *HURRIED, *agent.process.args[module:]],
        env=os.environ | {"PYTHONPATH": PATHS, "KUBECONFIG": str(agent.kubeconfig)},
    )

    async def is_shown() -> bool:
        return "activity" in (await agent.consent())["status"]

    await until(is_shown, 90)
    assert "Training 7/900" in kubectl("get", "fedc", "-n", namespace)[1]
    with contextlib.closing(ClusterReader(KubeClient(namespace, agent.admin))) as reader:
        said = read_text(document.render(reader.read(is_live=False)), "running")
    assert "Your update in round 1: training, step 7/900, loss 0.25" in said

    async def is_gone() -> bool:
        return not await is_shown()

    await agent.train(offer)
    await agent.told(offer, "Succeeded")
    await until(is_gone)


class Site:
    """An agent with a simulated clock, and the one consent of its namespace."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch, *, has_old_crd: bool) -> None:
        self.now, self.has_old_crd, self.writes = 1, has_old_crd, list[tuple[int, Object]]()
        self.consents = {a_consent().name: a_consent().to_object()}
        self.name, self.cluster, self.allowlist, self.started = "site", self, None, {}
        monkeypatch.setattr(live_progress, "time", SimpleNamespace(monotonic=lambda: self.now))
        self.agent = Agent(
            folder=RunDir(root),
            runner=SimpleNamespace(statuses=lambda: self.started, has_processes=None),
            client=SimpleNamespace(use_tokens=lambda _: None),
            consents=ClusterConsentStore(self, RunDir(root)),
            terminal=Terminal(root),
            requests=PendingRequests(lambda: None),
        )
        self.agent.consents.check(an_offer(), NOW)
        self.writes.clear()

    def put_status(self, kind: str, document: Object, status: Object) -> Object:
        self.writes.append((self.now, status))
        if self.has_old_crd:
            status["context"].pop("canSetLiveLoss", None)
            status.pop("activity", None)
        return document | {"status": status}

    def call(self, request: Object, *, is_write: bool = False) -> Object:
        return request

    def run_round(self, number: int, seconds: int) -> None:
        offer = an_offer({"round": number})
        self.agent.tasks = {offer.id: OfferedTask(offer=offer)}
        self.started = {offer.id: replace(CHILD, state=WorkloadState.READY)}
        for step in range(seconds):
            write_record(self.agent.folder.root, offer, step)
            live_progress.show_progress(self.agent)
            self.now += 1


def test_the_status_changes_every_30_seconds_and_never_for_short_rounds(
    tmp_path, monkeypatch, capsys
) -> None:
    site = Site(tmp_path, monkeypatch, has_old_crd=False)
    for number in (1, 2, 3, 4):
        site.run_round(number, 25)
    assert (site.writes, capsys.readouterr().out) == ([], "")
    site.run_round(5, 100)
    for number in (6, 7, 8, 9):
        site.run_round(number, 25)
    assert [(at, status.get("activity", {}).get("summary")) for at, status in site.writes] == [
        (131, "Training 30/900"),
        (161, "Training 60/900"),
        (191, "Training 90/900"),
        (221, None),
    ]
    assert capsys.readouterr().out.count("round 5: hospital-a (train): training, step") == 3


def test_an_older_crd_gets_no_writes_that_it_would_drop(tmp_path, monkeypatch, capsys) -> None:
    site = Site(tmp_path, monkeypatch, has_old_crd=True)
    site.run_round(1, 100)
    assert site.writes == []
    assert "step 90/900" in capsys.readouterr().out
