"""Cluster-wide objects outlive a deleted namespace, and all releases share them. None of them may
harm somebody else."""

import itertools
import json
from collections.abc import Iterator

import pytest

from tests.support.chart.documents import CHART, KEEP, ROOT, Document, loaded
from tests.support.chart.sample_values import OTHER_HALF, SITE, put_all

pytestmark = pytest.mark.thorough

NAMESPACE = "kubernetes.io/metadata.name"
POLICY = "ValidatingAdmissionPolicy"
GATEWAY = put_all({}, gateway__host="fed.example.org")
RELEASES = {"site": SITE, "gateway": GATEWAY, "all namespaces": OTHER_HALF}
KINDS = {
    "CustomResourceDefinition",
    "ClusterRole",
    "ClusterRoleBinding",
    POLICY,
    f"{POLICY}Binding",
}
"""The cluster-wide kinds that the tests below know. Think of its harm before you add one."""


@pytest.fixture(scope="module")
def render(helm):
    """The cluster-wide objects of a release."""

    def run(namespace: str, values: Document, release: str = "fedtrain") -> list[Document]:
        words = [f"--set-json={name}={json.dumps(value)}" for name, value in values.items()]
        documents = loaded(helm("template", release, CHART, f"--namespace={namespace}", *words))
        return [d for d in documents if "namespace" not in d["metadata"]]

    return run


@pytest.fixture(scope="module")
def everything(render) -> list[Document]:
    """The cluster-wide objects of the chart and of manifests/."""
    files = (path.read_text() for path in (ROOT / "manifests").rglob("*.yaml"))
    plain = [d for text in files for d in loaded(text) if "namespace" not in d["metadata"]]
    rendered = [d for values in RELEASES.values() for d in render("home", values)]
    return [d for d in plain + rendered if d["kind"] != "Namespace"]


def select(documents: list[Document], kind: str) -> Iterator[Document]:
    found = [document for document in documents if document["kind"] == kind]
    assert found, kind
    return iter(found)


def test_there_are_no_other_kinds_of_cluster_wide_objects(everything):
    assert {document["kind"] for document in everything} == KINDS


def test_a_policy_selects_one_namespace_or_only_fedtrains_resources(everything):
    bindings = [binding["spec"] for binding in select(everything, f"{POLICY}Binding")]
    denying = {spec["policyName"] for spec in bindings if "Deny" in spec["validationActions"]}
    for policy in select(everything, POLICY):
        name, spec = policy["metadata"]["name"], policy["spec"]
        match = spec["matchConstraints"]
        if "namespaceSelector" in match:
            assert list(match["namespaceSelector"]["matchLabels"]) == [NAMESPACE], name
            continue
        assert [rule["apiGroups"] for rule in match["resourceRules"]] == [["fedtrain.dev"]], name
        assert "paramKind" not in spec, name
        only_warns = name not in denying and spec["failurePolicy"] == "Ignore"
        assert only_warns or name == "federatedtrainings.fedtrain.dev", "which belongs to the CRD"


def test_a_missing_parameter_refuses_only_new_objects_with_a_label_of_fedtrain(everything):
    (spec,) = (p["spec"] for p in select(everything, POLICY) if "paramKind" in p["spec"])
    assert spec["paramKind"]["apiVersion"].startswith("fedtrain.dev/"), "built-in kinds freeze"
    match = spec["matchConstraints"]
    assert list(match["objectSelector"]["matchLabels"]) == ["fedtrain.dev/site"]
    assert [rule["operations"] for rule in match["resourceRules"]] == [["CREATE"]]


def test_no_crd_depends_on_a_webhook(everything):
    for definition in select(everything, "CustomResourceDefinition"):
        assert "conversion" not in definition["spec"]


def test_the_default_roles_gain_only_fedtrains_resources(everything):
    for role in select(everything, "ClusterRole"):
        if any("aggregate-to" in label for label in role["metadata"]["labels"]):
            assert {tuple(rule["apiGroups"]) for rule in role["rules"]} == {("fedtrain.dev",)}


def test_cluster_roles_are_bound_only_to_accounts_of_the_release(everything):
    for binding in select(everything, "ClusterRoleBinding"):
        (subject,) = binding["subjects"]
        assert subject["kind"] == "ServiceAccount"
        assert binding["roleRef"]["name"].startswith(f"{subject['namespace']}-")


def test_releases_share_only_the_crds_and_their_policy_and_an_uninstall_keeps_those(render):
    places = [("north", "fedtrain"), ("south", "fedtrain"), ("north", "second")]
    for values in (SITE, OTHER_HALF, GATEWAY):
        values = put_all(values, fullnameOverride="", crds__enabled=True, crds__keep=True)
        releases = [render(namespace, values, release) for namespace, release in places]
        for one, other in itertools.combinations(releases, 2):
            taken = {(d["kind"], d["metadata"]["name"]) for d in other}
            for metadata in (
                d["metadata"] for d in one if (d["kind"], d["metadata"]["name"]) in taken
            ):
                assert metadata["name"].endswith(".fedtrain.dev")
                assert metadata["annotations"] == KEEP
