"""An image that is too old to keep a privacy budget, or to copy its files, refuses its task."""

import json
import os
import subprocess
import sys

import pytest

from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.security import Security
from fedoperator.api.task_status import TaskStatus
from fedoperator.protocol.offers import Offer
from fedoperator.resources.pod_env import build_variables
from fedoperator.resources.task_result import TaskResult
from fedoperator.rounds.jobs.building import build_workload
from fedoperator.rounds.workloads import Workload
from fedoperator.sites.agent.runner.workloads import build_pod_workload, build_process_workload
from fedtrain.contract import MESSAGE_ENV, TASK_ENV, Message, Role, decode_task, encode_task
from tests.support.releases import RELEASES, unpack_release
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import a_training
from tests.support.tiers import for_release

BUDGET = {"privacy": {"budget": {"epsilon": 3, "delta": 1e-5}}}


def a_workload(role: Role, own: dict, **spec) -> Workload:
    training = a_training([{"name": "north", **own}], **spec)
    about = RoundSpec(training="digits", round=0, generation=1, invited=["north"])
    rnd = FederatedRound(name="", spec=about)
    return build_workload(training, rnd, role, TaskStatus(name="north"))


def list_private_workloads(role: Role) -> list[Workload]:
    """One in the coordinator's cluster, and one at a site with and without Kubernetes."""
    offer = Offer.from_workload(a_workload(role, {"site": "north"}, **BUDGET))
    return [
        a_workload(role, {"scratch": {"claimName": "s"}}, **BUDGET),
        build_pod_workload(offer, SiteSettings(), "site", Security()),
        build_process_workload(offer, SiteSettings()),
    ]


@pytest.mark.promise
@pytest.mark.parametrize("role", [Role.INIT, Role.EVALUATE, Role.TRAIN])
def test_every_task_that_can_start_a_private_pod_names_the_newer_field(role):
    for workload in list_private_workloads(role):
        text = build_variables(workload, "/exchange")[TASK_ENV]
        assert json.loads(text)["probe"] is None
        assert encode_task(decode_task(text)) == encode_task(workload.task), "signatures cover it"


@pytest.mark.promise
@pytest.mark.processes
@pytest.mark.parametrize(
    ("number", "refuses"),
    [(4, True), pytest.param(6, True, marks=for_release), (10, False)],
    ids=["0.3.0", "0.5.0", "0.9.0"],
)
def test_an_old_image_never_starts_the_script_of_a_private_task(number, refuses, tmp_path):
    workload = list_private_workloads(Role.TRAIN)[0]
    environment = os.environ | build_variables(workload, str(tmp_path))
    environment["PYTHONPATH"] = unpack_release(RELEASES[number], tmp_path / "image")
    started = tmp_path / "started"
    launch = [sys.executable, "-m", "fedtrain.launch", "--", "touch", str(started)]
    done = subprocess.run(launch, env=environment, capture_output=True, text=True, timeout=60)
    assert started.exists() != refuses, done.stderr
    assert ("'probe'" in done.stderr) == refuses


@pytest.mark.promise
@pytest.mark.processes
def test_an_image_of_0_11_never_starts_the_script_of_a_served_task(tmp_path):
    workload = a_workload(Role.TRAIN, {}, exchange={"size": "1Gi", "access": "Served"})
    environment = os.environ | build_variables(workload, str(tmp_path))
    environment["PYTHONPATH"] = unpack_release(RELEASES[12], tmp_path / "image")
    environment[MESSAGE_ENV] = str(message := tmp_path / "message")
    launch = [sys.executable, "-m", "fedtrain.launch", "--", "touch", str(tmp_path / "started")]
    done = subprocess.run(launch, env=environment, timeout=60)
    assert not (tmp_path / "started").exists()

    refusal = Message.decode(message.read_text())
    failed = TaskResult.from_exit_code(done.returncode, refusal.reason, refusal.message)
    cluster = ResidentCluster(training=workload.training).in_round(1)
    (key,) = cluster.active_tasks(Role.TRAIN)
    cluster.jobs[key] = failed.apply_to(cluster.jobs[key])
    (task,) = cluster.settle().round(1).status.participants
    assert "exchange.access: Mounted" in task.message
