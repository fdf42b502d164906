"""Tests the chart as a site installs it: the agent, its key, and its permissions on a real API
server.
"""

import uuid
from collections.abc import Callable
from typing import Any

import pytest
import yaml

from fedoperator.sites import keys
from fedoperator.sites.agent import __main__ as agent
from fedoperator.sites.agent import namespace, workloads
from tests.chart.conftest import CHART, HelmError, only
from tests.chart.test_rbac import granted, used
from tests.cluster import rbac
from tests.support.policies import Pod, may_connect

NAME = "fedtrain-agent"
VALUES = {
    "site.name": "hospital-a",
    "site.gateway": "https://fed.example.org",
    "site.exchange.size": "200Gi",
}
SET = [f"--set={name}={value}" for name, value in VALUES.items()]
IMAGE = f"registry.example.com/digits@sha256:{'a' * 64}"


def definitions(documents: list[Any]) -> set[str]:
    kind = "CustomResourceDefinition"
    return {d["spec"]["names"]["shortNames"][0] for d in documents if d["kind"] == kind}


def test_a_site_has_an_agent_and_consents_in_place_of_the_operator(rendered):
    site, coordinator = rendered(VALUES), rendered()
    assert definitions(site) == {"fedc"}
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
        return {one["name"]: one["value"] for one in pod["containers"][0].get("env", [])}

    assert variables(VALUES) == {}
    proxy = "http://user:secret@proxy:3128"
    server = "$(KUBERNETES_SERVICE_HOST)"
    assert variables({**VALUES, "site.proxy": proxy}) == {"HTTPS_PROXY": proxy, "NO_PROXY": server}


def test_agent_and_chart_use_the_same_names(rendered):
    documents = rendered(VALUES)
    assert only(documents, "PersistentVolumeClaim", workloads.CLAIM)
    assert only(documents, "Service", workloads.SERVICE)
    assert only(documents, "ConfigMap", namespace.ALLOWED)


def test_the_notes_have_the_digest_of_the_sites_key(helm):
    where = ("--namespace", "fedtrain", "--dry-run=client")
    said = helm("install", "fedtrain", CHART, *where, *SET)
    manifest, _, notes = said.partition("\nNOTES:\n")
    documents = yaml.load_all(manifest.partition("MANIFEST:\n")[2], yaml.CSafeLoader)
    secret = only([d for d in documents if d], "Secret", NAME)
    digest = keys.digest_of(secret["stringData"]["key"])
    assert f"\n  fedtrain site add hospital-a --key {digest}\n" in notes
    own = helm("install", "fedtrain", CHART, *where, *SET, "--set=site.secretName=ours")
    assert "The agent's log has a line to send to" in own.partition("\nNOTES:\n")[2]


def test_values_that_exclude_each_other_are_refused(helm):
    for more, said in (
        ("site.gateway=", "site.gateway is empty"),
        ("gateway.host=fed.example.org", "site.name: a site has no gateway"),
        ("site.secretName=ours,site.caFile=x", "add the certificates to your Secret"),
    ):
        with pytest.raises(HelmError, match=said):
            helm("template", "fedtrain", CHART, *SET, f"--set={more}")


def test_pods_at_a_site_have_no_way_out(rendered):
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


def test_the_role_grants_exactly_what_the_agent_uses(rendered):
    named = {("", "configmaps", "get", "")}
    wanted = used(rbac.AGENT) - named | {("", "configmaps", "get", namespace.ALLOWED)}
    assert granted(only(rendered(VALUES), "Role", NAME)) == wanted


@pytest.fixture
def site(kubectl, helm) -> Callable[..., tuple[int, str]]:
    """Install and upgrade a site's chart; return kubectl with the agent's namespace and account."""
    home = f"site-{uuid.uuid4().hex[:8]}"
    # The test's API server has the CRDs already.
    where = (
        f"--kubeconfig={kubectl.kubeconfig}",
        f"--namespace={home}",
        "--set=crds.enabled=false",
    )
    helm("install", "fedtrain", CHART, *where, *SET, "--create-namespace")
    before = kubectl.read("secret", NAME, "-n", home)["data"]
    helm("upgrade", "fedtrain", CHART, *where, *SET, "--set=logLevel=DEBUG")
    assert kubectl.read("secret", NAME, "-n", home)["data"] == before, "an upgrade keeps the key"

    def run(*words: str, document: Any = None, owner: bool = False) -> tuple[int, str]:
        account = [] if owner else [f"--as=system:serviceaccount:{home}:{NAME}"]
        return kubectl(*words, "-n", home, *account, document=document)

    return run


@pytest.mark.apiserver
def test_the_agent_can_neither_consent_nor_start_another_image(site):
    consent = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedConsent"}
    consent["metadata"] = {"name": "digits.north"}
    answered = {**consent, "spec": {"refuse": "1a2b3c4d-0000"}}
    create = ("create", "-f", "-")
    for _ in range(100):  # a new admission policy takes effect after a moment
        code, said = site(*create, "--dry-run=server", document=answered)
        if code != 0:
            break
    assert "spec: only the owner of the data writes it" in said
    assert site(*create, document=consent) == (
        0,
        "federatedconsent.fedtrain.dev/digits.north created\n",
    )
    assert site("replace", "-f", "-", document=answered, owner=True)[0] == 0

    def job(image: str, site_name: str = "hospital-a") -> Any:
        pod = {"restartPolicy": "Never", "containers": [{"name": "train", "image": image}]}
        labels = {"fedtrain.dev/site": site_name}
        template = {"metadata": {"labels": labels}, "spec": pod}
        metadata = {"generateName": "digits-"}
        spec = {"template": template}
        return {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}

    for _ in range(100):
        code, said = site(*create, "--dry-run=server", document=job(IMAGE))
        if code != 0:
            break
    assert f"the ConfigMap fedtrain-allowed does not have the image {IMAGE}" in said
    change = f'{{"data": {{"digits.north": "{IMAGE}"}}}}'
    patch = ("patch", "configmap", "fedtrain-allowed", "--type=merge", f"--patch={change}")
    assert "cannot patch resource" in site(*patch)[1]
    assert site(*patch, owner=True)[0] == 0
    for _ in range(100):  # the admission policy sees the changed ConfigMap after a moment
        code, said = site(*create, document=job(IMAGE))
        if code == 0:
            break
    assert code == 0, said
    assert "does not have the image other" in site(*create, document=job("other"))[1]
    assert "is not the name of this site" in site(*create, document=job(IMAGE, "elsewhere"))[1]
    assert site(*create, document=job("other"), owner=True)[0] == 0, "others may start any image"


@pytest.mark.apiserver
def test_without_its_parameter_the_policy_refuses_no_job_of_another_namespace(site, kubectl):
    create = ("create", "job", "backup", "--image=backup", "--dry-run=server")
    assert site("delete", "configmap", "fedtrain-allowed", owner=True)[0] == 0
    for _ in range(100):  # the admission policy misses the ConfigMap after a moment
        code, said = site(*create)
        if "no params found" in said:
            break
    assert "no params found" in said
    code, said = kubectl(*create, "--namespace=default")
    assert code == 0, said
