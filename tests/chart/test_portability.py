"""Tests the chart on a cluster that chooses the pods' user IDs, and as an upgrade of an older
release.
"""

import shutil
import time
from collections.abc import Callable, Iterator

import pytest
import yaml

from tests.support.chart.cluster import Cluster
from tests.support.chart.documents import CHART
from tests.support.tiers import for_release

pytestmark = [pytest.mark.apiserver, for_release]

REFUSED = "this cluster chooses the user ids"
NO_FIXED_IDS = {
    "apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingAdmissionPolicy",
    "metadata": {"name": "user-ids"},
    "spec": {
        "failurePolicy": "Fail",
        "matchConstraints": {
            "resourceRules": [
                {
                    "apiGroups": ["apps"],
                    "apiVersions": ["v1"],
                    "resources": ["deployments"],
                    "operations": ["CREATE", "UPDATE"],
                }
            ]
        },
        "variables": [{"name": "pod", "expression": "object.spec.template.spec"}],
        "validations": [
            {
                "message": REFUSED,
                "expression": f"variables.pod.?securityContext.?{field}.orValue(0) == 0 && "
                f"variables.pod.containers.all(c, c.?securityContext.?{field}.orValue(0) == 0)",
            }
            for field in ("runAsUser", "runAsGroup")
        ],
    },
}
"""An admission policy that refuses pods with fixed user IDs, as OpenShift's restricted-v2 does for
IDs outside the namespace's range.
"""
BINDING = {
    "apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingAdmissionPolicyBinding",
    "metadata": {"name": "user-ids"},
    "spec": {"policyName": "user-ids", "validationActions": ["Deny"]},
}


@pytest.fixture(scope="module")
def bare(helm: Callable[..., str]) -> Iterator[Cluster]:
    """An API server that all tests of this module share; each test uninstalls its Helm release."""
    from devcluster import apiserver

    with apiserver.api_server() as kubeconfig:
        cluster = Cluster(helm, kubeconfig, "fedtrain-system")
        cluster.kubectl("create", "namespace", cluster.namespace)
        yield cluster


def test_the_chart_installs_where_fixed_user_ids_are_refused(bare, tmp_path):
    for document in (NO_FIXED_IDS, BINDING):
        bare.kubectl("create", "--filename=-", document=document)
    fixed = tmp_path / "fixed"
    shutil.copytree(CHART, fixed)
    helpers = fixed / "templates" / "_pods.tpl"
    begin = '{{- define "fedtrain.podSecurity" -}}'
    helpers.write_text(helpers.read_text().replace(begin, f"{begin}\nrunAsUser: 65532"))
    shown = bare.helm("template", "fedtrain", fixed, "--show-only=templates/deployment.yaml")

    def refused() -> bool:
        words = ("create", "--dry-run=server", "--filename=-")
        try:
            bare.kubectl(*words, document=yaml.safe_load(shown))
        except AssertionError as error:
            return REFUSED in str(error)
        return False

    until = time.monotonic() + 30  # A new admission policy takes effect after a moment.
    while not refused():
        assert time.monotonic() < until, "the policy refuses nothing"
        time.sleep(0.5)
    bare.helm("install", "fedtrain", CHART, "--set=crds.enabled=false")
    assert "fedtrain" in bare.kubectl("get", "deployments", "--output=name")
    bare.helm("uninstall", "fedtrain")


def test_the_chart_upgrades_a_release_that_lacks_a_section(bare, tmp_path):
    """The test makes an older chart, which has neither templates nor values of the tracker."""
    older = tmp_path / "older"
    shutil.copytree(CHART, older)
    for name in ("values.schema.json", "templates/tracking.yaml"):
        (older / name).unlink()
    (older / "templates" / "_refuse.tpl").write_text('{{ define "fedtrain.refuse" }}{{ end }}')
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    del values["tracking"]
    (older / "values.yaml").write_text(yaml.safe_dump(values))
    bare.helm("install", "fedtrain", older, "--set=workers=5")
    before = yaml.safe_load(bare.helm("get", "values", "fedtrain", "--output=yaml"))
    bare.helm("upgrade", "fedtrain", CHART, "--reset-then-reuse-values")
    given = yaml.safe_load(bare.helm("get", "values", "fedtrain", "--output=yaml"))
    assert (given, given["workers"]) == (before, 5)
    bare.helm("uninstall", "fedtrain")
