"""A site's API server admits a fast network only with site.fastNetworks and the owner's consent."""

import copy
import uuid

import pytest

from tests.support.chart.installed_site import GIVE, Hospital, try_job, wait_for
from tests.support.resources.fast_network import FAST, NETWORKS
from tests.support.sites.offers import an_offer

pytestmark = pytest.mark.apiserver

BLAMED = {
    "podAnnotations": "metadata.annotations",
    "resourceClaims": "spec.resourceClaims",
    "ipcLock": "containers[0].securityContext",
}


@pytest.fixture
def hospital(kubectl, helm, tmp_path):
    """A site with one plain consent, and one for each field, named after that field."""
    made = Hospital(kubectl, helm, f"site-{uuid.uuid4().hex[:8]}", tmp_path)
    made.install("--set=crds.enabled=false")
    made.write_consent()
    for field, value in FAST.items():
        made.write_consent(f"{field.lower()}.hospital-a", GIVE | {"trainer": {field: value}})
    made.update_allowlist()
    made.wait_for_policies(made.make_job())
    yield made
    made.run_helm("uninstall")


@pytest.mark.promise
def test_the_agent_needs_the_charts_value_and_the_consent_of_the_job(hospital):
    jobs = {
        field: hospital.make_job(
            an_offer({"training": field.lower()}), f"{field.lower()}.hospital-a"
        )
        for field in FAST
    }
    if int(hospital.owner.read("/version")["minor"].rstrip("+")) < 34:
        del jobs["resourceClaims"]  # before Kubernetes 1.34, no policy gets to see them
    for field, job in jobs.items():
        assert BLAMED[field] in try_job(hospital.agent, job)

    hospital.upgrade("--set=site.fastNetworks=true")
    wait_for(lambda: all(try_job(hospital.agent, job) == "" for job in jobs.values()))
    path = f"/apis/apps/v1/namespaces/{hospital.namespace}/deployments/fedtrain-agent"
    (agent,) = hospital.owner.read(path)["spec"]["template"]["spec"]["containers"]
    assert "--fast-networks" in agent["args"]

    for field, job in jobs.items():
        other = "podAnnotations" if field == "ipcLock" else "ipcLock"
        borrowed = copy.deepcopy(jobs[other])
        merge_into(borrowed, job, field)
        assert BLAMED[field] in try_job(hospital.agent, borrowed)

    def refuse(field, change):
        job = copy.deepcopy(jobs[field])
        change(job["spec"]["template"])
        assert BLAMED[field] in try_job(hospital.agent, job)

    for more in ({NETWORKS: "internet"}, {"sidecar.istio.io/inject": "true"}):
        refuse("podAnnotations", lambda pod, more=more: pod["metadata"]["annotations"].update(more))
    refuse("ipcLock", lambda pod: security_of(pod)["capabilities"]["add"].append("NET_RAW"))
    if "resourceClaims" in jobs:
        for source in ({"resourceClaimTemplateName": "other"}, {"resourceClaimName": "rdma"}):
            claim = {"name": "more", **source}
            refuse("resourceClaims", lambda pod, c=claim: pod["spec"]["resourceClaims"].append(c))


def security_of(pod: dict) -> dict:
    return pod["spec"]["containers"][0]["securityContext"]


def merge_into(job: dict, source: dict, field: str) -> None:
    """Give a Job what another consent's Job has for one field."""
    pod, other = job["spec"]["template"], source["spec"]["template"]
    if field == "podAnnotations":
        pod["metadata"]["annotations"] = other["metadata"]["annotations"]
    elif field == "resourceClaims":
        pod["spec"]["resourceClaims"] = other["spec"]["resourceClaims"]
    else:
        security_of(pod).update(security_of(other))
