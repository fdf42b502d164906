"""Tests the documents that the chart renders, without a cluster."""

import re

import pytest
import yaml

import fedtrain
from fedoperator.cli import installed
from fedoperator.controller.settings import Settings
from generate import install
from tests.support.chart.documents import CHART, KEEP, ROOT, only


def test_helm_lint_passes(helm):
    assert "0 chart(s) failed" in helm("lint", "--strict", CHART)


def test_the_chart_has_the_version_of_the_package():
    chart = (CHART / "Chart.yaml").read_text()
    versions = set(re.findall(r"^(?:version|appVersion): (\S+)$", chart, re.MULTILINE))
    assert versions == {fedtrain.__version__}


def test_the_operator_understands_its_environment(rendered):
    values = {"image": {"repository": "here/controller", "tag": "7"}, "workers": 9}
    settings = _settings(rendered({**values, "watch": {"namespace": "hospitals"}}))
    assert settings.controller_image == "here/controller:7"
    assert (settings.namespace, settings.lease_namespace) == ("hospitals", "fedtrain-system")
    assert (settings.workers, settings.lease_name, settings.port) == (9, "fedtrain", 8080)
    assert settings.identity == "fedtrain-5d-x7"


def test_the_namespace_of_the_release_is_watched_by_default(rendered):
    assert _settings(rendered()).namespace == "fedtrain-system"


def test_all_namespaces_are_watched_only_if_asked_for(rendered):
    assert _settings(rendered({"watch": {"clusterWide": True}})).namespace == ""


def _settings(documents) -> Settings:
    (container,) = only(documents, "Deployment")["spec"]["template"]["spec"]["containers"]
    fields = {"metadata.namespace": "fedtrain-system", "metadata.name": "fedtrain-5d-x7"}
    return Settings.from_environment(
        {
            variable["name"]: variable["value"]
            if "value" in variable
            else fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            for variable in container["env"]
        }
    )


def test_a_digest_wins_over_a_tag(rendered):
    digest = f"sha256:{'a' * 64}"
    documents = rendered({"image": {"repository": "x/y", "tag": "1", "digest": digest}})
    (container,) = only(documents, "Deployment")["spec"]["template"]["spec"]["containers"]
    assert container["image"] == f"x/y@{digest}"


def test_probes_and_scrapes_go_to_the_port_that_is_listened_on(rendered):
    documents = rendered({"metrics": {"port": 9999, "serviceMonitor": {"enabled": True}}})
    (container,) = only(documents, "Deployment")["spec"]["template"]["spec"]["containers"]
    assert container["ports"] == [{"name": "metrics", "containerPort": 9999}]
    assert container["livenessProbe"]["httpGet"] == {"path": "/healthz", "port": "metrics"}
    assert container["readinessProbe"]["httpGet"] == {"path": "/readyz", "port": "metrics"}
    (port,) = only(documents, "Service")["spec"]["ports"]
    assert (port["port"], port["targetPort"]) == (9999, "metrics")
    (endpoint,) = only(documents, "ServiceMonitor")["spec"]["endpoints"]
    assert endpoint["honorLabels"] is True, "or a training's namespace becomes the operator's"


def test_pods_have_your_labels_beside_their_own(rendered):
    template = only(rendered({"podLabels": {"team": "a"}}), "Deployment")["spec"]["template"]
    labels = template["metadata"]["labels"]
    assert labels["team"] == "a"
    assert labels["fedtrain.dev/component"] == "operator", "hubs let it in by this one"


def annotations(document) -> dict[str, str]:
    return document["metadata"].get("annotations", {})


def test_disabled_features_are_absent(rendered):
    documents = rendered(
        {
            "crds": {"enabled": False},
            "rbac": {"create": False, "aggregate": False},
            "serviceAccount": {"create": False, "name": "theirs"},
            "metrics": {"service": {"enabled": False}},
            "dashboard": {"enabled": False},
        }
    )
    left = {d["kind"]: d for d in documents if "helm.sh/hook" not in annotations(d)}
    maps = [d["metadata"]["name"] for d in documents if d["kind"] == "ConfigMap"]
    assert maps == [left.pop("ConfigMap")["metadata"]["name"]] == ["fedtrain-installation"]
    assert left.keys() == {"Deployment", "Service"}, "the latter is what `helm test` asks"
    assert left["Service"]["metadata"]["name"] == "fedtrain-replicas"
    deployment = left["Deployment"]
    assert deployment["spec"]["template"]["spec"]["serviceAccountName"] == "theirs"


def test_uninstalling_keeps_the_definitions_unless_crds_keep_is_false(rendered):
    def kept(documents):
        definitions = [d for d in documents if d["kind"] == "CustomResourceDefinition"]
        assert len(definitions) == 3
        return [d["metadata"].get("annotations", {}) for d in definitions]

    assert kept(rendered()) == [KEEP] * 3
    assert kept(rendered({"crds": {"keep": False}})) == [{}] * 3


def test_every_setting_of_a_pod_arrives(rendered):
    values = {
        "imagePullSecrets": [{"name": "pull"}],
        "nodeSelector": {"kind": "infra"},
        "tolerations": [{"key": "infra", "operator": "Exists"}],
        "affinity": {"podAntiAffinity": {}},
        "topologySpreadConstraints": [
            {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}
        ],
        "priorityClassName": "high",
        "terminationGracePeriodSeconds": 7,
    }
    pod = only(rendered(values), "Deployment")["spec"]["template"]["spec"]
    assert {name: pod[name] for name in values} == values


def test_names_follow_the_release(rendered):
    names = {d["metadata"]["name"] for d in rendered({"fullnameOverride": "ours"})}
    assert "fedtrain" not in names
    assert {"ours", "ours-lease", "ours-dashboard"} <= names


@pytest.mark.smoke
def test_the_plain_manifest_is_what_the_chart_renders_to(helm_program):
    assert (ROOT / install.PATH).read_text() == install.render(helm_program), (
        "manifests/install.yaml is stale: run `make manifests`"
    )


def test_the_plain_manifest_runs_no_test():
    documents = yaml.load_all((ROOT / install.PATH).read_text(), yaml.CSafeLoader)
    assert [d["kind"] for d in documents if d and "helm.sh/hook" in annotations(d)] == []


# Tests of the pod that `helm test` starts; these tests need no cluster.


def test_helm_test_asks_all_pods_of_the_operator_at_the_port_they_listen_on(rendered):
    documents = rendered({"metrics": {"port": 9999, "service": {"enabled": False}}})
    service = only(documents, "Service", "fedtrain-replicas")["spec"]
    assert service["clusterIP"] == "None"
    assert service["publishNotReadyAddresses"] is True
    pod = only(documents, "Pod", "fedtrain-test")
    (container,) = pod["spec"]["containers"]
    assert container["command"] == ["python", "-m", installed.__name__]
    assert container["args"] == ["fedtrain-replicas", "9999"]
    assert container["args"][0] != pod["metadata"]["name"], "/etc/hosts has the pod's own name"
    (operator,) = only(documents, "Deployment")["spec"]["template"]["spec"]["containers"]
    assert container["image"] == operator["image"]
    assert pod["spec"]["automountServiceAccountToken"] is False
    assert pod["spec"]["restartPolicy"] == "Never"
    assert pod["spec"]["activeDeadlineSeconds"] > 2 * installed.STARTUP_TIMEOUT


def test_the_only_hook_is_a_pod_whose_log_helm_can_show(rendered):
    (hook,) = [d for d in rendered() if "helm.sh/hook" in annotations(d)]
    assert (hook["kind"], annotations(hook)["helm.sh/hook"]) == ("Pod", "test")
    assert annotations(hook)["helm.sh/hook-delete-policy"] == "before-hook-creation"


def test_the_cluster_may_choose_every_user(rendered):
    asked = {"tracking": {"enabled": True, "fsGroup": None, "mlflow": {"uri": "http://mlflow"}}}
    asked["tracking"]["image"] = {"repository": "example.com/tracker"}
    for document in rendered(asked):
        pod = document["spec"]["template"]["spec"] if document["kind"] == "Deployment" else None
        pod = document["spec"] if document["kind"] == "Pod" else pod
        if pod is not None:
            assert not pod["securityContext"].keys() & {"runAsUser", "runAsGroup", "fsGroup"}
            assert pod["securityContext"]["runAsNonRoot"] is True


def test_an_umbrella_chart_may_pass_its_condition(rendered):
    assert rendered({"enabled": True}) == rendered()
