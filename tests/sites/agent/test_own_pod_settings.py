"""A site chooses where its image comes from and how it is scheduled, but not what runs."""

import pydantic
import pytest

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_settings import SiteSettings, SiteTrainer
from fedoperator.api.pod_defaults import PodDefaults
from fedoperator.api.security import Security
from fedoperator.sites.agent.chart_settings import ChartSettings
from fedoperator.sites.agent.runner.workloads import build_pod_workload
from fedoperator.sites.records.consent import coverage, data_terms
from tests.support.sites.offers import PINNED, an_offer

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
