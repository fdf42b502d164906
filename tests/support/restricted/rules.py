"""Enforces the admission policies of rules.yaml, and default-deny, in chosen namespaces."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from devcluster import cluster, report, stack


def find_policy_version() -> str:
    """The newest API version that has MutatingAdmissionPolicy on this cluster."""
    group = stack.read("/apis/admissionregistration.k8s.io")
    for name in (one["groupVersion"] for one in group["versions"]):
        kinds = {resource["kind"] for resource in stack.read(f"/apis/{name}")["resources"]}
        if "MutatingAdmissionPolicy" in kinds:
            return name
    pytest.fail("the cluster does not serve MutatingAdmissionPolicy; use Kubernetes 1.34 or newer")


def install_policies() -> None:
    """Create each policy with its binding. They apply only to the namespaces of this module."""
    for policy in yaml.safe_load_all(Path(__file__).with_suffix(".yaml").read_text()):
        binding = {"policyName": policy["metadata"]["name"]}
        if policy["kind"] == "MutatingAdmissionPolicy":
            policy["apiVersion"] = find_policy_version()
        else:
            binding["validationActions"] = ["Deny"]
        stack.apply(policy)
        stack.apply(policy | {"kind": f"{policy['kind']}Binding", "spec": binding})


def create_project(namespace: str, uid: int) -> None:
    """Create a namespace whose pods must run as `uid`, like a project of OpenShift."""
    stack.make_namespace(namespace)
    stack.kubectl("label", "namespace", namespace, f"uid={uid}")


def restrict(namespace: str, registry: str) -> None:
    """Add the rules of a policy engine, and deny all traffic that no other policy allows."""
    cluster.add_registry_name(registry)
    stack.kubectl("label", "namespace", namespace, f"registry={registry}")
    stack.apply(
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "default-deny", "namespace": namespace},
            "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]},
        }
    )


def find_refusal(document: dict[str, Any], *options: str) -> str:
    """Why the API server would refuse to create an object, or "" if it would not."""
    try:
        stack.kubectl("create", "--dry-run=server", "-f", "-", *options, stdin=json.dumps(document))
    except report.DevclusterError as error:
        return str(error)
    return ""
