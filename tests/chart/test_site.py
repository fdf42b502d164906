"""Tests the chart as a site installs it: the agent, its key, its network and its permissions."""

import base64
import uuid
from typing import Any

import pytest
import yaml

from fedoperator.protocol import keys
from fedoperator.sites.agent import __main__ as agent
from fedoperator.sites.agent.chart_settings import ChartSettings
from fedoperator.sites.agent.network import probe, probe_job
from fedoperator.sites.agent.runner import workloads
from fedoperator.sites.records import storage
from tests.support.chart.documents import CHART, HelmError, only
from tests.support.chart.installed_site import Hospital
from tests.support.chart.permissions import granted, used
from tests.support.chart.site_values import VALUES
from tests.support.controller import rbac
from tests.support.resources.network_policies import Pod, may_connect

NAME = "fedtrain-agent"
SET = [f"--set={name}={value}" for name, value in VALUES.items()]


def definitions(documents: list[Any]) -> set[str]:
    kind = "CustomResourceDefinition"
    return {d["spec"]["names"]["shortNames"][0] for d in documents if d["kind"] == kind}


def test_a_site_has_an_agent_and_consents_in_place_of_the_operator(rendered):
    site, coordinator = rendered(VALUES), rendered()
    assert definitions(site) == {"fedc", "feda"}
    assert definitions(coordinator) == {"fedt", "fedr", "feds"}
    (deployment,) = (d for d in site if d["kind"] == "Deployment")
    assert deployment["metadata"]["name"] == NAME
    label = "app.kubernetes.io/component"
    kinds = {d["kind"] for d in site if d["metadata"].get("labels", {}).get(label) == "operator"}
    assert kinds == {"ClusterRole"}, "the permissions of users"


def test_the_agent_understands_its_arguments(rendered):
    documents = rendered({**VALUES, "site.fsGroup": 5000})
    pod = only(documents, "Deployment", NAME)["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    options = agent._parser().parse_args(container["args"])
    assert (options.name, options.url) == ("hospital-a", "https://fed.example.org")
    assert (options.namespace, options.fs_group) == ("fedtrain-system", 5000)
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    assert (mounts["site"], mounts["secret"]) == (str(options.folder), str(options.secret))


def test_only_the_gateway_is_behind_the_proxy(rendered):
    def variables(values: dict[str, str]) -> dict[str, str]:
        pod = only(rendered(values), "Deployment", NAME)["spec"]["template"]["spec"]
        env = pod["containers"][0]["env"]
        return {one["name"]: one["value"] for one in env if "PROXY" in one["name"]}

    assert variables(VALUES) == {}
    proxy = "http://user:secret@proxy:3128"
    server = "$(KUBERNETES_SERVICE_HOST)"
    assert variables({**VALUES, "site.proxy": proxy}) == {"HTTPS_PROXY": proxy, "NO_PROXY": server}
    dollars = variables({**VALUES, "site.proxy": "http://user:pa$$word@proxy:3128"})
    assert dollars["HTTPS_PROXY"] == "http://user:pa$$$$word@proxy:3128", "the kubelet halves them"


def test_an_unusable_proxy_is_refused_without_showing_its_password(helm):
    with pytest.raises(HelmError, match=r"site\.proxy is not an http") as error:
        helm("template", "fedtrain", CHART, *SET, "--set=site.proxy=socks5://me:Sekret@proxy:1080")
    assert "Sekret" not in str(error.value)


def test_agent_and_chart_use_the_same_names(rendered):
    documents = rendered(VALUES)
    assert only(documents, "PersistentVolumeClaim", storage.CLAIM)
    assert only(documents, "Service", workloads.SERVICE)


def test_the_notes_have_the_digest_of_the_sites_key(helm):
    where = ("--namespace", "fedtrain", "--dry-run=client")
    said = helm("install", "fedtrain", CHART, *where, *SET)
    manifest, _, notes = said.partition("\nNOTES:\n")
    documents = yaml.load_all(manifest.partition("MANIFEST:\n")[2], yaml.CSafeLoader)
    secret = only([d for d in documents if d], "Secret", NAME)
    digest = keys.hash_key(base64.b64decode(secret["data"]["key"]).decode())
    assert f"\n  fedtrain site add hospital-a --key {digest}\n" in notes
    own = helm("install", "fedtrain", CHART, *where, *SET, "--set=site.secretName=ours")
    assert "kubectl logs -n fedtrain deploy/fedtrain-agent" in own.partition("\nNOTES:\n")[2]


def test_values_that_exclude_each_other_are_refused(helm):
    for more, said in (
        ("site.gateway=", "site.gateway is empty"),
        ("gateway.host=fed.example.org", "site.name: a site has no gateway"),
        ("site.secretName=ours,site.caFile=x", "add the certificates to your Secret"),
    ):
        with pytest.raises(HelmError, match=said):
            helm("template", "fedtrain", CHART, *SET, f"--set={more}")


def test_pods_at_a_site_reach_only_each_other_and_dns(rendered):
    policies = [only(rendered(VALUES), "NetworkPolicy", workloads.SERVICE)]
    home = "fedtrain-system"
    north = Pod(home, {"fedtrain.dev/site": "hospital-a", "fedtrain.dev/training": "digits"})
    stranger, outside = Pod(home, {"app": "web"}), Pod("", None, "192.0.2.1")
    assert may_connect(policies, north, north, 29500)
    assert may_connect(policies, north, Pod("kube-system", {"k8s-app": "kube-dns"}), 53, "UDP")
    for port in (53, 443):
        assert not may_connect(policies, north, outside, port)
    assert not may_connect(policies, north, stranger, 443)
    assert not may_connect(policies, stranger, north, 29500)


@pytest.mark.parametrize("address", ["10.96.0.10", "fd00:10:96::a"])
def test_pods_at_a_site_reach_only_dns_on_the_listed_name_servers(rendered, address):
    north = Pod("fedtrain-system", {"fedtrain.dev/site": "hospital-a"})
    for dns in (True, False):
        values = {**VALUES, "site.nameServers": [address], "site.dns": dns}
        policies = [one for one in rendered(values) if one["kind"] == "NetworkPolicy"]
        assert may_connect(policies, north, Pod("", None, address), 53, "UDP") == dns
        assert not may_connect(policies, north, Pod("", None, address), 443)
        assert not may_connect(policies, north, Pod("", None, address[:-1] + "1"), 53, "UDP")


def test_without_dns_pods_at_a_site_reach_only_each_other(rendered):
    policies = [only(rendered({**VALUES, "site.dns": False}), "NetworkPolicy", workloads.SERVICE)]
    north = Pod("fedtrain-system", {"fedtrain.dev/site": "hospital-a"})
    assert may_connect(policies, north, north, 29500)
    for server in (Pod("kube-system", {"k8s-app": "kube-dns"}), Pod("", None, "169.254.20.10")):
        for port in (53, 5353):
            assert not may_connect(policies, north, server, port, "UDP")
            assert not may_connect(policies, north, server, port)


def test_only_the_policy_of_the_sites_pods_keeps_the_probe_from_the_forbidden_port(rendered):
    documents, home = rendered(VALUES), "fedtrain-system"
    policies = [only(documents, "NetworkPolicy", name) for name in (NAME, workloads.SERVICE)]
    settings = workloads.resolve_default_settings(home, ChartSettings())
    job = probe_job.build_job("hospital-a", home, "image", "", settings)
    prober, listener = (
        Pod(home, one["spec"]["template"]["metadata"]["labels"])
        for one in (job, only(documents, "Deployment", NAME))
    )
    assert may_connect(policies, prober, listener, probe.CONTROL_PORT)
    assert not may_connect(policies, prober, listener, probe.FORBIDDEN_PORT)
    assert may_connect(policies[:1], prober, listener, probe.FORBIDDEN_PORT)
    task = Pod(home, {"fedtrain.dev/site": "hospital-a", "fedtrain.dev/role": "train"})
    for port in (probe.CONTROL_PORT, probe.FORBIDDEN_PORT):
        assert not may_connect(policies, task, listener, port)


def test_the_role_grants_exactly_what_the_agent_uses(rendered):
    assert granted(only(rendered(VALUES), "Role", NAME)) == used(rbac.AGENT)


@pytest.mark.apiserver
@pytest.mark.stored
def test_an_upgrade_keeps_the_sites_key(kubectl, helm, tmp_path):
    hospital = Hospital(kubectl, helm, f"site-{uuid.uuid4().hex[:8]}", tmp_path)
    hospital.install("--set=crds.enabled=false")  # the tests' API server has the CRDs already
    before = kubectl.read("secret", NAME, "-n", hospital.namespace)["data"]
    hospital.upgrade("--set=logLevel=DEBUG")
    assert kubectl.read("secret", NAME, "-n", hospital.namespace)["data"] == before
