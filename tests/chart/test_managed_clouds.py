"""The chart's policies and pods follow the rules of GKE, EKS and AKS."""

import pytest

from fedoperator.resources.labels import NO_POLICY_LABEL
from tests.support.chart.documents import CHART, find_pods, loaded
from tests.support.chart.site_values import COORDINATOR, VALUES
from tests.support.resources import clouds
from tests.support.resources.network_policies import Pod, may_connect

HOME = "fedtrain-system"
DNS = {("UDP", "53"), ("TCP", "53")}
CILIUM = ("cilium.io/v2/CiliumNetworkPolicy", "cilium.io/v2/CiliumClusterwideNetworkPolicy")
SITE = [f"--set={name}={value}" for name, value in VALUES.items()]
TRAINING = {"fedtrain.dev/training": "digits"}
PODS = {
    "here": Pod(HOME, TRAINING),
    "elsewhere": Pod("hospitals", TRAINING),
    "of the site": Pod(HOME, TRAINING | {"fedtrain.dev/site": "hospital-a"}),
    "without policies": Pod(HOME, TRAINING | {NO_POLICY_LABEL: "true"}),
    "stranger": Pod(HOME, {"app": "web"}),
}


@pytest.mark.parametrize("values", [COORDINATOR, VALUES], ids=["coordinator", "site"])
@pytest.mark.parametrize("ipv4", [["192.0.2.0/24"], []], ids=["both families", "only IPv6"])
def test_no_policy_or_pod_offends_a_cloud(rendered, values, ipv4):
    where = {"cidrs": [*ipv4, "2001:db8::/32"], "ports": [9443]}
    network = {"enabled": True, "apiServer": where, "gateway": where, "mlflow": where}
    more = {"networkPolicy": network, "nodeSelector": clouds.SPOT}
    more |= {"site.resident": "10m", "site.nameServers": ["10.96.0.10", "fd00:10:96::a"]}
    documents = rendered(values | more)
    policies = [one for one in documents if one["kind"] == "NetworkPolicy"]
    assert [text for one in policies for text in clouds.list_policy_offences(one)] == []
    enforced = clouds.keep_on_azure(policies)
    for component, template in find_pods(documents).items():
        assert list(clouds.list_pod_offences(template)) == []
        pod, has_peers = Pod(HOME, template["metadata"]["labels"]), component != "test"
        assert may_connect(policies, pod, Pod("", None, "2001:db8::1"), 9443) == has_peers
        assert may_connect(enforced, pod, Pod("", None, "192.0.2.1"), 9443) == (
            has_peers and bool(ipv4)
        )
        for stranger in ("198.51.100.1", "2600::1"):
            for port in (443, 5000, 9443):
                assert not may_connect(policies, pod, Pod("", None, stranger), port)
    if values is VALUES:
        assert not may_connect(enforced, PODS["of the site"], Pod("", None, "192.0.2.1"), 443)


@pytest.mark.parametrize(
    ("options", "served", "resolving"),
    [
        ([], CILIUM, {"here"}),
        (["--set=watch.namespace=hospitals"], CILIUM, {"elsewhere"}),
        (["--set=watch.clusterWide=true"], CILIUM, {"here", "elsewhere"}),
        (SITE, CILIUM, {"of the site"}),
        ([*SITE, "--set=site.dns=false"], CILIUM, set()),
        ([], ["cilium.io/v2"], set()),  # GKE serves the group without these kinds
    ],
)
def test_under_cilium_only_dns_of_the_pods_own_node_is_opened(helm, options, served, resolving):
    options = [*options, "--set=crds.enabled=false", *(f"--api-versions={one}" for one in served)]
    documents = loaded(helm("template", "fedtrain", CHART, "--namespace", HOME, *options))
    opened = {name: clouds.list_node_ports(documents, pod) for name, pod in PODS.items()}
    assert opened == {name: DNS if name in resolving else set() for name in PODS}
    own = [one["spec"] for one in documents if one["kind"].startswith("Cilium")]
    assert [any(spec["enableDefaultDeny"].values()) for spec in own] == [False] * bool(resolving)
