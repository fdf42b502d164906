"""A table of the chart's five pods against all settings for pods."""

import json
import subprocess
import sys

import pytest

from fedoperator.api.pod_defaults import ENV, PodDefaults
from fedoperator.client.volumes import saved_settings
from fedoperator.owner import claim_reader
from fedoperator.sites.records import storage
from tests.support.chart.documents import CHART, Document, find_pods, loaded, only
from tests.support.chart.sample_values import OTHERWISE
from tests.support.chart.site_values import COORDINATOR, VALUES

SECTIONS = {
    "operator": "",
    "gateway": "gateway.",
    "tracker": "tracking.",
    "agent": "site.",
    "test": "test.",
}
"""How the names of each pod's own values begin."""

WITH_VOLUME = ("gateway", "tracker", "agent")
METADATA = {"podLabels": "labels", "podAnnotations": "annotations"}
SPEC = ("imagePullSecrets", "nodeSelector", "tolerations", "priorityClassName")
SHARED = {name: OTHERWISE[name] for name in (*METADATA, *SPEC, "affinity")}


@pytest.fixture
def render_pods(rendered):
    def render(values: Document) -> dict[str, Document]:
        pods = find_pods(rendered(COORDINATOR | values) + rendered(VALUES | values))
        assert pods.keys() == SECTIONS.keys(), "a new pod needs a row in this table"
        return pods

    return render


def get_container(pod: Document) -> Document:
    (container,) = pod["spec"]["containers"]
    return container


@pytest.mark.parametrize("setting", [*METADATA, *SPEC])
@pytest.mark.parametrize("component", SECTIONS)
def test_every_pod_gets_every_shared_setting(render_pods, component, setting):
    pod = render_pods(SHARED)[component]
    if setting in METADATA:
        assert pod["metadata"][METADATA[setting]].items() >= SHARED[setting].items()
    else:
        assert pod["spec"][setting] == SHARED[setting]
        assert setting not in render_pods({})[component]["spec"]


def test_the_operators_rules_about_other_pods_place_no_pod_beside_it(render_pods):
    found = {name: pod["spec"].get("affinity") for name, pod in render_pods(SHARED).items()}
    assert found["operator"] == found["agent"] == SHARED["affinity"]
    assert found["tracker"].keys() == found["test"].keys() == {"nodeAffinity"}
    assert found["gateway"] is None


def test_the_gateways_own_placement_wins_and_moves_no_other_pod(render_pods):
    own = {
        name: OTHERWISE[f"gateway.{name}"] for name in ("nodeSelector", "tolerations", "affinity")
    }
    pods = render_pods(SHARED | {f"gateway.{name}": value for name, value in own.items()})
    assert pods.pop("gateway")["spec"].items() >= own.items()
    assert pods.items() <= render_pods(SHARED).items()


def test_the_values_for_restricted_clusters_cover_every_pod(helm):
    """tests/e2e/test_restricted.py trains with them, but only before a release."""
    documents = []
    for values in (COORDINATOR, VALUES):
        given = [f"--set-json={name}={json.dumps(value)}" for name, value in values.items()]
        file = f"--values={CHART / 'values-restricted.yaml'}"
        documents += loaded(helm("template", "fedtrain", CHART, file, *given))
    pods = find_pods(documents)
    assert pods.keys() == SECTIONS.keys()
    for pod in pods.values():
        resources = get_container(pod)["resources"]
        assert resources["requests"].keys() == resources["limits"].keys() == {"cpu", "memory"}
        assert "cost-center" in pod["metadata"]["labels"]
        assert not {"runAsUser", "fsGroup"} & pod["spec"]["securityContext"].keys()


def test_every_pod_gets_its_own_resources(render_pods):
    values = {}
    for number, section in enumerate(SECTIONS.values(), 1):
        amounts = {"cpu": f"{number}m", "memory": f"{number}Gi"}
        values[f"{section}resources"] = {"requests": amounts, "limits": amounts}
    for component, pod in render_pods(values).items():
        assert get_container(pod)["resources"] == values[f"{SECTIONS[component]}resources"]


def test_no_value_changes_a_selector_or_gives_helm_test_a_sidecar(render_pods):
    labels = {"sidecar.istio.io/inject": "true", "app.kubernetes.io/component": "other"}
    pods = render_pods({"podLabels": labels, "podAnnotations": {"linkerd.io/inject": "enabled"}})
    for component, pod in pods.items():
        istio = pod["metadata"]["labels"]["sidecar.istio.io/inject"]
        linkerd = pod["metadata"]["annotations"]["linkerd.io/inject"]
        wanted = ("false", "disabled") if component == "test" else ("true", "enabled")
        assert (istio, linkerd) == wanted


@pytest.mark.parametrize("openshift", [False, True])
def test_one_value_leaves_all_users_and_groups_to_openshift(render_pods, openshift):
    group = 1000740000  # Helm would print such a number as 1.00074e+09
    values = {f"{SECTIONS[component]}fsGroup": group for component in WITH_VOLUME}
    pods = render_pods(values | {"openshift": openshift})
    for component, pod in pods.items():
        wanted = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
        if component in WITH_VOLUME:
            wanted["fsGroupChangePolicy"] = "OnRootMismatch"
            if not openshift:
                wanted["fsGroup"] = group
        assert pod["spec"]["securityContext"] == wanted
    flags = [word for word in get_container(pods["agent"])["args"] if "--fs-group" in word]
    assert flags == ([] if openshift else [f"--fs-group={group}"])
    (text,) = (v["value"] for v in get_container(pods["operator"])["env"] if v["name"] == ENV)
    assert PodDefaults.from_json(text).security_assigned_by == ("Platform" if openshift else "Spec")


def test_pods_that_share_a_volume_with_trainings_get_their_groups(render_pods):
    groups = [5000, 1000740001]
    for component, pod in render_pods({"trainingPods.supplementalGroups": groups}).items():
        wanted = groups if component in ("gateway", "agent") else None
        assert pod["spec"]["securityContext"].get("supplementalGroups") == wanted


def test_temporary_pods_get_the_settings_even_once_the_agent_is_gone(rendered):
    values = {"openshift": True, "trainingPods.labels": {"cost-center": "research"}}
    installation = only(rendered(values), "ConfigMap", "fedtrain-installation")
    assert json.loads(installation["data"]["trainingPods"])["securityAssignedBy"] == "Platform"
    claim = only(rendered(VALUES | values), "PersistentVolumeClaim", storage.CLAIM)
    spec = saved_settings.read_spec(claim)
    assert "fsGroup" not in spec["securityContext"]
    assert claim_reader._read_defaults(spec["containers"][0]).labels == {"cost-center": "research"}


def test_every_pod_that_keeps_running_has_a_probe(render_pods):
    for component, pod in render_pods({}).items():
        assert ("readinessProbe" in get_container(pod)) == (component != "test")


@pytest.mark.parametrize("claim", ["", "events"])
@pytest.mark.parametrize("component", ["agent", "tracker"])
def test_a_pod_without_a_port_is_ready_if_its_volume_is(render_pods, component, claim, tmp_path):
    container = get_container(render_pods({"tracking.tensorboard.claimName": claim})[component])
    _, *words, path = container["readinessProbe"]["exec"]["command"]
    assert path in [mount["mountPath"] for mount in container["volumeMounts"]]
    for folder, code in ((tmp_path, 0), (tmp_path / "gone", 1)):
        done = subprocess.run([sys.executable, *words, folder], capture_output=True, timeout=60)
        assert done.returncode == code
