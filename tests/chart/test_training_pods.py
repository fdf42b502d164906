"""The chart's `trainingPods` reach the operator, and the commands of ordinary users."""

import uuid

import pytest

from fedoperator.api import pod_metadata
from fedoperator.api.pod_defaults import BUILT_IN, PodDefaults, Release
from fedoperator.client.installation import CONFIG_MAP, find_installation
from fedoperator.client.kube import KubeClient
from fedoperator.common.errors import UsageError
from fedoperator.controller.settings import Settings
from tests.support.chart.documents import CHART, HelmError, only
from tests.support.chart.sample_values import EVERYTHING


def read_defaults(documents) -> PodDefaults:
    (container,) = only(documents, "Deployment")["spec"]["template"]["spec"]["containers"]
    given = {one["name"]: one.get("value", "") for one in container["env"]}
    assert not any("$" in value.replace("$$", "") for value in given.values())
    expanded = {name: value.replace("$$", "$") for name, value in given.items()}
    return Settings.from_environment(expanded).training_pods


@pytest.mark.parametrize("values", [{}, {"trainingPods": None}], ids=["new", "reused values"])
def test_the_chart_and_the_operator_have_the_same_defaults(rendered, values):
    release = Release(namespace="fedtrain-system")
    assert read_defaults(rendered(values)) == BUILT_IN.replace(release=release)


def test_every_value_reaches_the_operator_unchanged(rendered):
    given = {name: EVERYTHING[name] for name in ("trainingPods", "imagePullSecrets")}
    release = {"namespace": "fedtrain-system", "imagePullSecrets": given["imagePullSecrets"]}
    assert read_defaults(rendered(given)).to_dict() == given["trainingPods"] | {"release": release}


def test_helm_refuses_the_keys_that_the_operator_would_refuse(rendered):
    assert f"`{pod_metadata.RESERVED_KEYS}`" in (CHART / "templates/_refuse.tpl").read_text()
    with pytest.raises(HelmError, match=r"trainingPods\.labels: fedtrain\.dev/role is reserved"):
        rendered({"trainingPods": {"labels": {"fedtrain.dev/role": "fetch"}}})
    with pytest.raises(HelmError, match="two words"):
        rendered({"trainingPods": {"annotations": {"two words": "a"}}})


def test_the_gateway_is_placed_like_the_operator_unless_it_has_its_own_values(rendered):
    def place(**gateway):
        documents = rendered({**shared, "gateway": {"host": "fed.example.org", **gateway}})
        pod = only(documents, "Deployment", "fedtrain-gateway")["spec"]["template"]["spec"]
        return {name: pod[name] for name in own if name in pod}

    shared = {name: EVERYTHING[name] for name in ("nodeSelector", "tolerations")}
    own = {name: EVERYTHING["gateway"][name] for name in (*shared, "affinity")}
    assert place() == shared
    assert place(**own) == own


@pytest.mark.release
@pytest.mark.apiserver
@pytest.mark.parametrize("watch", ["watch.clusterWide=true", "watch.namespace={}"])
def test_a_user_of_one_namespace_finds_an_operator_in_another(helm, kubectl, watch):
    team = f"team-{uuid.uuid4().hex[:8]}"
    for words in (
        ("namespace", team),
        ("role", "read", "--verb=get", "--resource=configmaps"),
        ("rolebinding", "read", "--role=read", "--user=user"),
    ):
        assert kubectl("create", *words, "-n", team)[0] == 0
    user = KubeClient(team, kubectl.kubeconfig)
    user.client.set_default_header("Impersonate-User", "user")
    assert find_installation(user) is None

    where = (f"--kubeconfig={kubectl.kubeconfig}", f"--namespace={team}-operator")
    values = f"--set={watch.format(team)},crds.enabled=false,trainingPods.nodeSelector.pool=a"
    helm("install", "fedtrain", CHART, *where, values, "--set=image.tag=v7", "--create-namespace")
    try:
        found = find_installation(user)
    finally:
        helm("uninstall", "fedtrain", *where)
    assert found.controller_image == "registry.example.com/fedtrain/controller:v7"
    assert found.defaults.node_selector == {"pool": "a"}

    assert kubectl("create", "configmap", CONFIG_MAP, "-n", team)[0] == 0
    with pytest.raises(UsageError, match="controllerImage is missing"):
        find_installation(user)
