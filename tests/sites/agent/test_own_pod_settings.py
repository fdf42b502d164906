"""A site chooses where its image comes from and how it is scheduled, but not what runs."""

import asyncio
from concurrent.futures import Future
from types import SimpleNamespace

import pydantic
import pytest

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_settings import SiteSettings, SiteTrainer
from fedoperator.api.pod_defaults import PodDefaults
from fedoperator.api.security import Security
from fedoperator.kube.errors import RequestRejected
from fedoperator.rounds.observed import VOLUME_CONFLICT, Problem, WorkloadStatus
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import own_resources, request_errors
from fedoperator.sites.agent.chart_settings import ChartSettings
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.runner import stuck_jobs
from fedoperator.sites.agent.runner.kube_jobs import JobHost
from fedoperator.sites.agent.runner.workloads import build_pod_workload
from fedoperator.sites.records.consent import coverage, data_terms, layout
from tests.support.sites.offers import NOW, PINNED, a_consent, an_offer

GPU, MIG = "nvidia.com/gpu", "nvidia.com/mig-1g.10gb"
DIGEST = PINNED.partition("@")[2]


def build(own, **offered):
    given = SiteSettings.model_validate({"trainer": own})
    return build_pod_workload(an_offer(**offered), given, "hospital", Security())


@pytest.mark.parametrize(
    ("own", "requests", "limits"),
    [
        ({}, {"cpu": 4, GPU: 2}, {"cpu": 8, GPU: 2}),
        ({"limits": {"memory": "1Gi"}}, {"cpu": 4, GPU: 2}, {"cpu": 8, GPU: 2, "memory": "1Gi"}),
        ({"limits": {"cpu": "500m"}}, {"cpu": "500m", GPU: 2}, {"cpu": "500m", GPU: 2}),
        ({"requests": {"cpu": 9}}, {"cpu": 9, GPU: 2}, {"cpu": 9, GPU: 2}),
        ({"limits": {GPU: 4}}, {"cpu": 4}, {"cpu": 8, GPU: 4}),
        ({"limits": {MIG: 1}}, {"cpu": 4}, {"cpu": 8, MIG: 1}),
        ({"limits": {"a.io/fuse": 3}}, {"cpu": 4, GPU: 2}, {"cpu": 8, GPU: 2, "a.io/fuse": 3}),
    ],
)
def test_the_owners_resources_win_and_the_ranks_stay(own, requests, limits):
    offered = {"requests": {"cpu": 4, GPU: 2}, "limits": {"cpu": 8, GPU: 2}}
    workload = build({"resources": own}, resources=offered)
    assert workload.trainer.resources.to_dict() == {"requests": requests, "limits": limits}
    assert workload.processes_per_node == 2


def test_the_owner_can_add_to_the_longest_list_that_a_training_may_have():
    offered = {"limits": {f"a.io/r{number}": 1 for number in range(16)}}
    assert len(build({"resources": {"limits": {"cpu": 1}}}, resources=offered).trainer.limits) == 17


def test_only_the_owner_learns_what_is_wrong_with_their_resources():
    own = SiteTrainer.model_validate({"resources": {"limits": {"memroy": "1Gi"}}})
    (blocker,) = ChartSettings().find_refused(own)
    assert "memroy" in blocker.details[0]
    assert "memroy" not in blocker.message


@pytest.mark.parametrize("name", ["a.io/b:v1", "b:1", f"a.io/b@{DIGEST}", "https://a.io/b", "a/"])
def test_a_repository_has_no_tag_or_digest(name):
    with pytest.raises(pydantic.ValidationError, match="imageRepository"):
        SiteTrainer.model_validate({"imageRepository": name})


@pytest.mark.promise
@pytest.mark.parametrize("image", ["", "a.io/b:v1", DIGEST, "a.io/b@sha256:" + "7" * 64])
def test_a_recipes_image_without_the_allowed_digest_is_not_used(image):
    chart = ChartSettings(defaults=PodDefaults(recipes_image=image))
    assert chart.use_recipes_copy(build({})).trainer.image == PINNED


def test_the_settings_discard_no_work():
    old = ConsentSpec(allow=coverage.build_request(an_offer()))
    own = {"imageRepository": "a.io/b", "schedulerName": "kai", "resources": {"limits": {"cpu": 1}}}
    new = old.replace(give=SiteSettings.model_validate({"trainer": own}))
    assert not data_terms.have_changed(old, new)


@pytest.mark.parametrize(
    ("offered", "own", "lacks"),
    [
        ({GPU: 4}, {MIG: 2}, True),
        ({"cpu": 4}, {GPU: 1}, True),
        ({GPU: 2}, {MIG: 2}, False),  # the training lets its ranks share devices
        ({GPU: 8}, {GPU: 4}, False),
        ({GPU: 4}, {GPU: 0}, False),  # they may come from resourceClaims
        ({GPU: 4}, {"a.io/fuse": 1}, False),
    ],
)
def test_the_owner_cannot_make_ranks_share_a_device(offered, own, lacks):
    offer = an_offer(resources={"limits": offered}, processesPerNode=4)
    given = SiteTrainer.model_validate({"resources": {"limits": own}})
    assert bool(list(own_resources.check_devices(offer, given.resources))) == lacks


def test_a_job_that_cannot_run_on_its_volumes_node_is_stuck():
    problem = Problem(reason=VOLUME_CONFLICT, message="1 node(s) had untolerated taint")
    job = WorkloadStatus(key=an_offer().key, name="a", uid="1", created_at=NOW, problem=problem)
    assert stuck_jobs.is_stuck(job)


def test_a_job_that_is_refused_for_its_user_names_the_charts_value(tmp_path):
    async def create(*_):
        raise RequestRejected("a policy denied the Job: runAsUser must not be set")

    async def get_object(*_):
        return None

    namespace = SimpleNamespace(
        name="site",
        consents={a_consent().name: {"metadata": {"uid": "1"}}},
        cluster=SimpleNamespace(create=create, get_object=get_object),
        call=lambda request, **_: asyncio.run(request),
    )
    folder = RunDir(tmp_path)
    folder.create_subfolders()
    with pytest.raises(RequestRejected, match="openshift: true"):
        JobHost(namespace, "north", ChartSettings(), folder).start(an_offer(), a_consent())


@pytest.mark.parametrize("length", [11, 12, 20])
def test_no_label_of_a_setting_touches_its_text(length):
    lines = layout.format_rows([("x" * length, "cpu=1")])
    assert " ".join(lines).split() == ["x" * length, "cpu=1"]


@pytest.mark.parametrize(("reason", "stays"), [("JobRefused", True), ("ModelDamaged", False)])
def test_the_end_of_a_download_does_not_hide_a_refusal(reason, stays):
    record, download = SimpleNamespace(problem=Problem(reason=reason, message="")), Future()
    agent = SimpleNamespace(records={"task": record}, requests=PendingRequests(lambda: None))
    request_errors.track_request(agent, "model", download, lambda _: None, "task")
    download.set_result(None)
    agent.requests.run_callbacks()
    assert (record.problem is not None) == stays
