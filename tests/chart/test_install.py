"""Installs the chart: its CRDs on an API server of their own, the operator on a real cluster."""

import pathlib
import uuid
from collections.abc import Callable, Iterator

import pytest
import yaml

from tests.support.chart import sample_values
from tests.support.chart.cluster import Cluster
from tests.support.chart.documents import CHART, ROOT, Document
from tests.support.tiers import for_release

DEFINITIONS = {"federatedtrainings.fedtrain.dev", "federatedrounds.fedtrain.dev"}
RESTRICTED = {"pod-security.kubernetes.io/enforce": "restricted"}


# The tests of CRDs have an API server of their own. A cluster has only one set of CRDs, and
# deleting CRDs deletes all trainings.


@pytest.fixture(scope="module")
def bare(helm: Callable[..., str]) -> Iterator[Cluster]:
    """An API server without controllers and kubelets, so that no pods start. Tests share the API
    server, so each test deletes its CRDs; only the last test leaves the CRDs of the plain manifest.
    """
    from devcluster import apiserver

    with apiserver.api_server() as kubeconfig:
        cluster = Cluster(helm, kubeconfig, "fedtrain-system")
        cluster.kubectl("create", "namespace", cluster.namespace)
        # An API server without controllers does not create the ServiceAccount `default`.
        cluster.kubectl("create", "serviceaccount", "default")
        yield cluster


def definitions(cluster: Cluster) -> set[str]:
    names = cluster.kubectl("get", "crds", "--output=jsonpath={.items[*].metadata.name}")
    return set(names.split()) & DEFINITIONS


@for_release
@pytest.mark.apiserver
def test_definitions_outlive_the_release_and_the_next_one_takes_them_over(bare):
    bare.helm("install", "fedtrain", CHART)
    assert definitions(bare) == DEFINITIONS
    bare.helm("uninstall", "fedtrain")
    assert definitions(bare) == DEFINITIONS
    bare.helm("install", "fedtrain", CHART)
    bare.helm("upgrade", "fedtrain", CHART, "--set=crds.keep=false")
    bare.helm("uninstall", "fedtrain")
    # Helm's own --wait once waited 240 s for deleted CRDs, because helm's watch had missed the
    # deletion.
    gone = (f"crd/{name}" for name in sorted(DEFINITIONS))
    bare.kubectl("wait", "--for=delete", "--timeout=60s", *gone)
    assert definitions(bare) == set()


@pytest.mark.apiserver
def test_an_api_server_accepts_everything_that_can_be_switched_on(bare, tmp_path):
    """The API server also checks that every field exists, which helm does not.

    The test leaves out ServiceMonitor, PrometheusRule and HTTPRoute, because its API server lacks
    their CRDs.
    """
    here = {
        "watch__namespace": bare.namespace,
        "metrics__serviceMonitor__enabled": False,
        "metrics__prometheusRule__enabled": False,
        "gateway__httpRoute__enabled": False,
        "gateway__ingress__enabled": True,
        "priorityClassName": "system-cluster-critical",  # a Pod's class must exist
    }
    file = tmp_path / "values.yaml"
    file.write_text(yaml.safe_dump(sample_values.put_all(sample_values.EVERYTHING, **here)))
    text = bare.helm("template", "fedtrain", CHART, "--values", file)
    documents = [d for d in yaml.load_all(text, yaml.CSafeLoader) if d]
    assert {"PodDisruptionBudget", "NetworkPolicy", "Pod"} < {d["kind"] for d in documents}
    everything = {"apiVersion": "v1", "kind": "List", "items": documents}
    words = ("--server-side", "--validate=strict", "--dry-run=server", "--filename=-")
    bare.kubectl("apply", *words, document=everything)


@pytest.mark.release
@pytest.mark.apiserver
def test_the_plain_manifest_is_accepted_as_it_is(bare):
    install = str(ROOT / "manifests" / "install.yaml")
    # As documented, without a namespace, because some objects are in kube-public.
    bare.kubectl("apply", "--server-side", "--validate=strict", "--namespace=", "-f", install)
    assert definitions(bare) == DEFINITIONS


# Tests of the operator on a real cluster.


@pytest.fixture
def real(helm: Callable[..., str], kubeconfig: pathlib.Path) -> Iterator[Cluster]:
    """A new namespace with the Pod Security Standard `restricted`, on a cluster with fedtrain's
    CRDs.
    """
    cluster = Cluster(helm, kubeconfig, f"chart-{uuid.uuid4().hex[:8]}")
    metadata = {"name": cluster.namespace, "labels": RESTRICTED}
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}
    cluster.kubectl("create", "--filename=-", document=namespace)
    crds = str(ROOT / "manifests" / "crds")
    cluster.kubectl("apply", "--server-side", "--force-conflicts", "--filename", crds)
    yield cluster
    cluster.kubectl("delete", "namespace", cluster.namespace, "--wait=false")


def a_training() -> Document:
    """A training whose participant never starts, so that only the operator acts on it."""
    return {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedTraining",
        "metadata": {"name": "digits"},
        "spec": {
            "rounds": 1,
            "trainer": {"image": "nowhere.invalid/never:1", "command": ["torchrun", "train.py"]},
            "participants": [{"name": "north"}],
            "quorum": {"minimum": 1},
            "exchange": {"size": "1Mi"},
        },
    }


@pytest.mark.cluster
def test_an_installed_operator_is_ready_prepares_a_training_and_is_refused_nothing(real, image):
    repository, _, tag = image.rpartition(":")
    values = [f"image.repository={repository}", f"image.tag={tag}", "crds.enabled=false"]
    words = [f"--set={value}" for value in values]
    try:
        real.helm("install", "fedtrain", CHART, *words, "--wait", "--timeout=120s")
    except Exception as error:
        error.add_note(real.kubectl("describe", "pods"))
        error.add_note(real.kubectl("logs", "deploy/fedtrain", "--tail=50"))
        raise
    real.kubectl("wait", "deploy/fedtrain", "--for=condition=Available", "--timeout=5s")
    assert real.get("readyz") == "ok\n"
    assert real.get("healthz") == "ok\n"

    real.kubectl("create", "--filename=-", document=a_training())
    job = "job/digits-prepare-0-1"
    real.kubectl("wait", "--for=create", job, "--timeout=30s")
    real.kubectl("wait", "--for=create", "job/digits-init-0-north-1", "--timeout=120s")
    training = yaml.safe_load(real.kubectl("get", "fedt/digits", "--output=yaml"))
    assert training["status"]["phase"] in ("Initialising", "Blocked")

    metrics = real.get("metrics")
    assert "\nfedtrain_operator_leader 1.0\n" in metrics
    assert f'fedtrain_training_phase{{namespace="{real.namespace}",phase="' in metrics
    refused = [line for line in metrics.splitlines() if 'code="403"' in line]
    assert not refused, "a verb is missing from the role"

    # An operator that ignored SIGTERM would outlast this wait.
    pods = ("pods", "--selector=app.kubernetes.io/instance=fedtrain")
    assert real.kubectl("get", *pods, "--output=name")
    real.kubectl("delete", *pods, "--grace-period=600", "--timeout=50s")
    real.helm("uninstall", "fedtrain", "--wait")
    assert real.kubectl("get", "fedt", "--output=name") == (
        "federatedtraining.fedtrain.dev/digits\n"
    )
    real.kubectl("delete", "fedt/digits", "--wait=false")
