"""Runs a training on a cluster that injects sidecar containers into every pod, as service meshes
do.
"""

import os
import subprocess
import sys
from typing import Any

import pytest

from devcluster import cluster, stack
from tests.support.e2e import NAMESPACE, a_federation, pods, reaches, record_of
from tests.support.restricted.rules import find_policy_version
from tests.support.tiers import for_release

pytestmark = [pytest.mark.cluster, for_release]

INJECTED = [f"mesh-{number}" for number in range(5)]
PARTICIPANTS = [f"site-{number:02d}" for number in range(20)]


def injection(image: str) -> list[dict[str, Any]]:
    """A policy that adds sidecars to the pods of the training `crowded`, and the policy's
    binding.
    """
    security = (
        "Object.spec.initContainers.securityContext{allowPrivilegeEscalation: false, capabilities: "
        'Object.spec.initContainers.securityContext.capabilities{drop: ["ALL"]}}'
    )
    sidecars = [
        f'Object.spec.initContainers{{name: "{name}", image: "{image}", restartPolicy: "Always", '
        f'command: ["sleep", "infinity"], securityContext: {security}}}'
        for name in INJECTED
    ]
    # One at a time, because the API server of Kubernetes 1.34 panics on a list of objects.
    add = 'JSONPatch{{op: "add", path: "/spec/initContainers{}", value: {}}}'.format
    change = f"[{', '.join([add('', '[]'), *(add('/-', sidecar) for sidecar in sidecars)])}]"
    pods_made = {
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "resources": ["pods"],
        "operations": ["CREATE"],
    }
    api_version = find_policy_version()
    of_training = {"matchLabels": {"fedtrain.dev/training": "crowded"}}
    return [
        {
            "apiVersion": api_version,
            "kind": "MutatingAdmissionPolicy",
            "metadata": {"name": "mesh"},
            "spec": {
                "reinvocationPolicy": "Never",
                "matchConstraints": {"resourceRules": [pods_made], "objectSelector": of_training},
                "mutations": [
                    {
                        "patchType": "JSONPatch",
                        "jsonPatch": {"expression": change},
                    }
                ],
            },
        },
        {
            "apiVersion": api_version,
            "kind": "MutatingAdmissionPolicyBinding",
            "metadata": {"name": "mesh"},
            "spec": {"policyName": "mesh"},
        },
    ]


@pytest.fixture
def mesh(installed: str):
    for document in injection(installed):
        stack.apply(document)
    yield
    for kind in ("mutatingadmissionpolicybinding", "mutatingadmissionpolicy"):
        stack.kubectl("delete", kind, "mesh")


def test_a_round_of_twenty_with_five_sidecars_each(installed: str, mesh: None) -> None:
    participants = [{"name": name} for name in PARTICIPANTS]
    stack.apply(a_federation("crowded", installed, rounds=1, participants=participants))
    reaches("crowded", "Succeeded")
    record = record_of("crowded", 1)["status"]
    assert {p["state"] for p in record["participants"]} == {"Accepted"}
    assert record["aggregation"]["attempt"] == 1
    (aggregator,) = pods("crowded", "fedtrain.dev/role=aggregate")
    names = [container["name"] for container in aggregator["spec"]["initContainers"]]
    assert set(INJECTED) <= set(names)

    command = [sys.executable, "-m", "fedoperator.cli", "logs", "crowded", "-n", NAMESPACE]
    logs = subprocess.run(
        [*command, "--role", "aggregate"],
        env=os.environ | {"KUBECONFIG": str(cluster.kubeconfig())},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert logs.returncode == 0, logs.stderr
    assert "aggregated 20 updates with FedAvg" in logs.stdout
