"""The pods' user and the addresses of the fetch can be corrected until they have been used."""

import pytest

from fedoperator.api.pod_defaults import PodDefaults
from fedoperator.api.validation.validate import check_training
from fedoperator.kube.errors import RequestRejected
from fedoperator.resources.labels import EGRESS_LABEL, SETTINGS_HASH_ANNOTATION
from fedoperator.resources.network_policies import OPERATOR_LABELS
from fedtrain.contract import HUB_PORT
from tests.support.controller.harness import a_training
from tests.support.resources import clouds
from tests.support.resources.network_policies import Pod, may_connect

pytestmark = pytest.mark.apiserver

FIRST, SECOND = "digits-prepare-0-1", "digits-prepare-0-2"
REFUSAL = (
    "unable to validate against any security context constraint: [provider restricted-v2: "
    ".spec.securityContext.fsGroup: Invalid value: []int64{65532}: 65532 is not an allowed group"
    + ', provider "other": Forbidden: not usable by user or serviceaccount'
    * 40
)
MIRROR = [{"cidr": "10.1.2.3/32", "ports": [3128]}]


async def upgrade(harness, **values) -> None:
    harness.defaults = PodDefaults(**values)
    harness.restart()
    await harness.settle()


async def edit(harness, **changes) -> None:
    stored = await harness.training()
    assert check_training(stored, stored | {"spec": stored["spec"] | changes}) == []
    await harness.edit(**changes)
    await harness.settle()


async def assert_refused(harness, field, **changes) -> None:
    stored = await harness.training()
    (problem,) = check_training(stored, stored | {"spec": stored["spec"] | changes})
    assert problem.field == field
    with pytest.raises(RequestRejected, match=field):
        await harness.edit(**changes)


async def list_users(harness) -> dict[str, int | None]:
    return {
        name: job["spec"]["template"]["spec"]["securityContext"].get("runAsUser")
        for name, job in (await harness.jobs()).items()
        if "deletionTimestamp" not in job["metadata"]
    }


@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
@pytest.mark.parametrize("cure", ["chart", "spec", "chart after 0.7.0"])
async def test_the_cure_alone_replaces_a_refused_job(harness, pods, cure):
    await harness.apply(a_training(pods=pods))
    await harness.settle()
    job = (await harness.jobs())[FIRST]
    await harness.warn(job, "FailedCreate", REFUSAL)
    harness.advance_time(minutes=1)
    await harness.settle()
    assert "`openshift: true`" in (await harness.status())["message"]
    assert await list_users(harness) == {FIRST: 65532}
    if cure == "chart after 0.7.0":
        del job["metadata"]["annotations"][SETTINGS_HASH_ANNOTATION]
        await harness.api.request("PUT", harness.path("jobs", FIRST), job)
    if cure == "spec":
        await edit(harness, security={"assignedBy": "Platform"})
    else:
        await upgrade(harness, security_assigned_by="Platform")
    assert await list_users(harness) == {SECOND: None}
    assert (await harness.status())["phase"] != "Blocked"


@pytest.mark.stored
async def test_an_upgrade_leaves_a_job_without_the_digest_alone(harness):
    await harness.apply(a_training(security={"runAsUser": 1000}))
    await harness.settle()
    job = (await harness.jobs())[FIRST]
    del job["metadata"]["annotations"][SETTINGS_HASH_ANNOTATION]
    await harness.api.request("PUT", harness.path("jobs", FIRST), job)
    harness.advance_time(minutes=1)
    await upgrade(harness)
    assert await list_users(harness) == {FIRST: 1000}


async def test_the_user_is_fixed_only_once_a_pod_has_succeeded_as_that_user(harness):
    await harness.apply(a_training())
    await harness.settle()
    await harness.succeed_all()
    await upgrade(harness, security_assigned_by="Platform")
    assert await list_users(harness) == {FIRST: 65532, SECOND: None}
    await harness.succeed_all()
    await harness.settle()
    await assert_refused(harness, "spec.security", security={"runAsUser": 1000})
    await upgrade(harness)
    await harness.succeed_all()
    await harness.settle()
    assert (await list_users(harness))["digits-train-1-north-1"] is None


async def test_a_corrected_fetch_reaches_only_the_new_addresses(harness):
    async def reach(attempt: int) -> list[str]:
        name = f"digits-fetch-0-{attempt}"
        assert set(await list_users(harness)) == {FIRST, name}
        labels = (await harness.jobs())[name]["spec"]["template"]["metadata"]["labels"]
        policies = (await harness.api.request("GET", harness.path("networkpolicies")))["items"]
        pod = Pod(harness.namespace, labels)
        targets = (("203.0.113.7", 443), ("10.9.9.9", 443), ("10.1.2.3", 3128))
        return [ip for ip, port in targets if may_connect(policies, pod, Pod("", None, ip), port)]

    await harness.apply(a_training(model={"base": {"hub": "org/tiny"}}))
    await harness.settle()
    await harness.succeed_all()
    await harness.settle()
    assert await reach(1) == ["203.0.113.7"]
    await upgrade(harness, fetch_egress=[{"cidr": "10.9.9.9/32"}])
    assert await reach(2) == ["10.9.9.9"]
    await edit(harness, network={"fetchEgress": MIRROR})
    assert await reach(3) == ["10.1.2.3"]
    await harness.succeed("digits-fetch-0-3", {"commit": "a" * 40, "digest": f"sha256:{'a' * 64}"})
    await harness.settle()
    await assert_refused(harness, "spec.network.fetchEgress", network={})


async def store_one_policy_for_the_hub(harness) -> None:
    """Start a training, and replace the hub's two policies by the one that 0.10.0 has stored."""
    await harness.apply(a_training(pods="Resident"))
    await harness.settle()
    names = ("digits.hub.ipv4", "digits.hub.ipv6")
    joined, other = [
        await harness.api.request("GET", harness.path("networkpolicies", name)) for name in names
    ]
    joined["spec"]["ingress"] += other["spec"]["ingress"]
    joined["metadata"] = {key: joined["metadata"][key] for key in ("labels", "ownerReferences")}
    joined["metadata"]["name"] = "digits.hub"
    await harness.api.request("POST", harness.path("networkpolicies"), joined)
    for name in names:
        await harness.delete("networkpolicies", name)


@pytest.mark.stored
async def test_an_upgrade_lets_the_operator_reach_a_started_hub_on_aks(harness):
    async def is_reached() -> bool:
        policies = (await harness.api.request("GET", harness.path("networkpolicies")))["items"]
        labels = (await harness.jobs())[FIRST]["spec"]["template"]["metadata"]["labels"]
        operator, hub = Pod("fedtrain", OPERATOR_LABELS), Pod(harness.namespace, labels)
        return may_connect(clouds.keep_on_azure(policies), operator, hub, HUB_PORT)

    await store_one_policy_for_the_hub(harness)
    assert not await is_reached()
    await upgrade(harness)
    assert await is_reached()


async def test_a_started_training_goes_on_if_its_new_policies_are_rejected(harness):
    await store_one_policy_for_the_hub(harness)
    hard = {"hard": {"count/networkpolicies.networking.k8s.io": "0"}}
    quota = {"metadata": {"name": "none"}, "spec": hard}
    quota = await harness.api.request("POST", harness.path("resourcequotas"), quota)
    quota["status"] = hard | {"used": hard["hard"]}
    await harness.api.request("PUT", harness.path("resourcequotas", "none") + "/status", quota)
    await upgrade(harness)
    policies = (await harness.api.request("GET", harness.path("networkpolicies")))["items"]
    assert "digits.hub.ipv4" not in [policy["metadata"]["name"] for policy in policies]
    assert (await harness.status())["phase"] != "Blocked"
    assert set(await harness.jobs()) == {FIRST}


@pytest.mark.stored
async def test_an_upgrade_replaces_a_fetch_that_a_policy_with_an_ipv6_except_selects(harness):
    await harness.apply(a_training(model={"base": {"hub": "org/tiny"}}))
    await harness.settle()
    await harness.succeed_all()
    await harness.settle()
    job, stored = (await harness.jobs())["digits-fetch-0-1"], "4f53cda18c"  # the digest of []
    job["metadata"]["annotations"][SETTINGS_HASH_ANNOTATION] = stored
    await harness.api.request("PUT", harness.path("jobs", "digits-fetch-0-1"), job)
    await upgrade(harness)
    again = (await harness.jobs())["digits-fetch-0-2"]
    assert again["spec"]["template"]["metadata"]["labels"][EGRESS_LABEL] != stored
