"""Tests every metric, dashboard query and alert of the operator with a real Prometheus.

The operator is a process on a real API server; the test simulates the Job controller and the
kubelet. One training goes through every problem from which it can recover, and continues after
each alert. A second training fails for good. This takes minutes, so `.ci/run` leaves it to
tests/chart, which checks the alerts and the dashboards in seconds, with promtool.
"""

import asyncio
import inspect
import math
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from devcluster import dashboard_queries
from devcluster.prometheus import Course, Prometheus, prometheus
from devcluster.replica import Replica
from fedoperator.kube import api_session
from fedoperator.resources.labels import ROLE_LABEL, TRAINING_LABEL
from generate import metrics
from tests.support.controller import job_statuses
from tests.support.controller.harness import NAME, ControllerHarness, Object, a_training
from tests.support.kubectl import ROOT

pytestmark = pytest.mark.apiserver

RULES = ROOT / "charts" / "fedtrain" / "alerts" / "rules.yaml"
OF_SITES = ("FedtrainSiteAway", "FedtrainGatewayDown")
"""Alerts about the gateway, which does not run in this test; tests/chart/alerts_test.yaml tests
these alerts.
"""
ALERTS = [name for name in re.findall(r"- alert: (\w+)", RULES.read_text()) if name not in OF_SITES]
OPTIONAL = dashboard_queries.OPTIONAL
"""This training has no real pods, budget or baselines; see tests/e2e/test_progress.py and
tests/controller/test_metrics.py."""
EVERY = 2.0
"""Seconds between two scrapes, and between two evaluations of the rules."""
DOOMED = "doomed"
"""The training whose script fails to create the initial model."""
LIMIT = 60.0
"""Time limit in seconds for each step of the test."""


@dataclass(kw_only=True)
class Watched:
    """The data in Prometheus at the end of the test. answers: results of the dashboards' queries,
    by query."""

    names: set[str]
    firing: list[Course]
    answers: dict[dashboard_queries.Expression, list[Course]]
    scraped: str
    left: list[object]


@dataclass(kw_only=True)
class Run:
    """Runs the test's training on a simulated cluster. lost: round → the participant whose first
    training Job fails in this round.
    """

    harness: ControllerHarness
    prometheus: Prometheus
    holds: bool = False
    lost: dict[int, str] = field(default_factory=dict)
    failed: set[int] = field(default_factory=set)

    async def until(self, holds: Callable[[], object], what: str) -> None:
        """Let Jobs run and end until the condition `holds` is true."""
        deadline = time.monotonic() + LIMIT
        while not holds():
            assert time.monotonic() < deadline, f"not within {LIMIT:.0f} s: {what}"
            for name, job in (await self.harness.jobs()).items():
                await self._play(name, job)
            await asyncio.sleep(0.1)

    def fires(self, *alerts: str) -> Callable[[], bool]:
        def now() -> bool:
            firing = self.prometheus.query('ALERTS{alertstate="firing"}')
            return {labels["alertname"] for labels, _ in firing} == set(alerts)

        return now

    async def _play(self, name: str, job: Object) -> None:
        if (job.get("status") or {}).get("conditions") or "deletionTimestamp" in job["metadata"]:
            return
        if not (job.get("status") or {}).get("ready"):
            await self.harness.mark_ready(name)
            return
        role, task = job["metadata"]["labels"][ROLE_LABEL], job_statuses.task(job)
        if role == "init" and job["metadata"]["labels"][TRAINING_LABEL] == DOOMED:
            await self.harness.fail(name, 64, "NoRounds", "as it was to")
            return
        if role == "train" and self.holds:
            return
        number = task.get("round", 0)
        fails = role == "train" and self.lost.get(number) == task["participant"]
        if fails and number not in self.failed:
            self.failed.add(number)
            await self.harness.fail(name, 75, "ScriptFailed", "as it was to")
            return
        result = self.harness.plausible_result(job)
        if role == "aggregate":
            result |= aggregated(number, [c[0] for c in task["candidates"]])
        await self.harness.succeed(name, result)


def aggregated(number: int, candidates: list[str]) -> Object:
    """The result of an aggregation. In round 1 the exchange is nearly full, and the aggregation
    rejects north's update."""
    rejected = [name for name in candidates if (number, name) == (1, "north")]
    accepted = [name for name in candidates if name not in rejected]
    return {
        "verdicts": "".join("a" if name in rejected else "." for name in candidates),
        "reasons": {"a": "NotFinite"},
        "exchangeFree": 5 << 20 if number == 1 else 60 << 20,
        "exchangeSize": 100 << 20,
        "spread": {"norms": [1.0, 2.0, 3.0], "cosines": [0.7, 0.8, 0.9]},
        "norms": [1.0 + number] * len(accepted),
        "cosines": [0.9] * len(accepted),
    }


@pytest.fixture(scope="module")
def watched(kubectl, tmp_path_factory) -> Watched:
    return asyncio.run(lived(kubectl.kubeconfig, tmp_path_factory.mktemp("watched")))


async def lived(kubeconfig: Path, folder: Path) -> Watched:
    rules = folder / "rules.yaml"
    rules.write_text(re.sub(r"for: \w+", "for: 1s", RULES.read_text()))
    session = api_session.ApiSession(await api_session.load_config(kubeconfig))
    harness = ControllerHarness(session)
    await harness.open()
    log = folder / "operator.log"
    operator = Replica(
        kubeconfig, log, NAMESPACE=harness.namespace, LEASE_NAMESPACE=harness.namespace
    )
    try:
        with prometheus(f"127.0.0.1:{operator.port}", rules=[rules], every="2s") as server:
            run = Run(harness=harness, prometheus=server, lost={2: "north", 3: "west"})
            leads = "fedtrain_operator_leader == 1 unless on () ALERTS"
            await run.until(lambda: server.query(leads), "the operator leads, and all is quiet")
            began = time.monotonic()
            scraped = await everything_happens(run, operator)
            seconds = time.monotonic() - began
            asked = dashboard_queries.expressions(harness.namespace, NAME, interval="8s")
            return Watched(
                names=server.names(),
                firing=server.over('ALERTS{alertstate="firing"}', seconds),
                answers={e: server.over(e.text, seconds) for e in asked},
                scraped=scraped,
                left=server.query("ALERTS"),
            )
    finally:
        operator.process.send_signal(signal.SIGCONT)
        operator.kill()
        await session.close()


async def everything_happens(run: Run, operator: Replica) -> str:
    """Cause every problem that has an alert; return the scraped page with the most metrics."""
    harness, fires = run.harness, run.fires
    name = f"{NAME}-00000"
    spec = {"training": NAME, "round": 0, "invited": ["north"]}
    stranger = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedRound",
        "metadata": {"name": name},
        "spec": spec,
    }
    await harness.api.request("POST", harness.path("federatedrounds"), stranger)
    gpus = {"image": "digits:1", "command": ["x"], "resources": {"limits": {"nvidia.com/gpu": 2}}}
    await harness.apply(
        a_training(
            ["north", "south", "west"],
            rounds=4,
            retries=0,
            trainer=gpus,
            quorum={"minimum": 2},
            quarantine={"after": 2, "rounds": 1},
            evaluation={"by": "Participants"},
        )
    )
    await run.until(fires("FedtrainRoundStuck"), "a record of somebody else blocks the training")
    await harness.delete("federatedrounds", name)
    await run.until(lambda: operator.metric("fedtrain_training_round") == 1, "round 1")
    await run.until(lambda: operator.metric("fedtrain_training_round") == 2, "round 2")
    run.holds = True
    rejected = ("FedtrainAggregationRejected", "FedtrainExchangeNearlyFull")
    await run.until(fires(*rejected), "an update was rejected, and the exchange is nearly full")
    run.holds = False
    await run.until(lambda: operator.metric("fedtrain_training_round") == 3, "round 3")
    run.holds = True
    await run.until(fires("FedtrainParticipantQuarantined"), "north has lost two rounds")
    run.holds = False
    await run.until(lambda: 3 in run.failed, "west fails, too")
    run.holds = True
    await run.until(fires("FedtrainQuorumMissed"), "one update is not a quorum")
    scraped = operator.get("/metrics")[1]
    run.holds = False
    succeeded = 'phase="Succeeded"'
    await run.until(lambda: operator.metric("fedtrain_training_phase", succeeded) == 1, "the end")
    await harness.apply(a_training(retries=0) | {"metadata": {"name": DOOMED}})
    await run.until(fires("FedtrainTrainingFailed"), "the second training has failed")
    await harness.delete("federatedtrainings", DOOMED)
    await run.until(fires(), "nothing is left to tell")
    operator.process.send_signal(signal.SIGSTOP)
    await run.until(fires("FedtrainOperatorNotReconciling"), "the operator hangs")
    operator.process.send_signal(signal.SIGCONT)
    await run.until(lambda: not run.prometheus.query("ALERTS"), "it goes on")
    return scraped


def stretches(courses: list[Course], alert: str) -> list[tuple[float, float]]:
    """The times in which an alert was firing, as (begin, end), for any labels."""
    of_it = [course for labels, course in courses if labels["alertname"] == alert]
    times = sorted({moment for course in of_it for moment in course})
    found: list[tuple[float, float]] = []
    for moment in times:
        if found and moment - found[-1][1] < 1.5 * EVERY:
            found[-1] = found[-1][0], moment
        else:
            found.append((moment, moment))
    return found


def test_the_scenario_waits_for_every_alert():
    awaited = set(re.findall(r'"(Fedtrain\w+)"', inspect.getsource(everything_happens)))
    assert awaited == set(ALERTS), "cause each alert in `everything_happens`"


@pytest.mark.release
@pytest.mark.parametrize("alert", ALERTS)
def test_every_alert_fires_once_and_ends_once(watched, alert):
    fired = stretches(watched.firing, alert)
    assert len(fired) == 1, fired
    assert watched.left == []


@pytest.mark.release
def test_every_metric_of_the_table_is_seen_in_a_real_scrape(watched):
    parts = {"histogram": "_bucket"}
    wanted = {f"{name}{parts.get(kind, '')}" for name, kind, *_ in metrics.rows()}
    assert [name for name in wanted - watched.names if not OPTIONAL.search(name)] == []


@pytest.mark.release
def test_no_metric_of_ours_is_missing_in_the_table(watched):
    ours = {re.sub("_(bucket|sum|count)$", "", n) for n in watched.names if "fedtrain" in n}
    assert ours - {name for name, *_ in metrics.rows()} == set()


@pytest.mark.release
def test_every_question_of_the_dashboards_has_an_answer(watched):
    silent = [
        (asked.panel, asked.text)
        for asked, answer in watched.answers.items()
        if "fedtrain_gateway_" not in asked.text  # no gateway runs in this test
        if not asked.is_optional
        if not any(not math.isnan(value) for _, course in answer for value in course.values())
    ]
    assert silent == []
    assert len(watched.answers) > 50


@pytest.mark.release
def test_promtool_has_nothing_to_say_about_the_scrape(watched):
    promtool = shutil.which("promtool")
    assert promtool is not None, "it comes with the prometheus that has run"
    check = subprocess.run(
        [promtool, "check", "metrics"], input=watched.scraped, capture_output=True, text=True
    )
    assert (check.returncode, check.stdout, check.stderr) == (0, "", "")
    assert f'training="{NAME}"' in watched.scraped
