"""Lists the permissions that the chart grants; processes in tests get exactly these permissions."""

import json

import yaml

from fedoperator.controller import rbac_check
from tests.support.controller.harness import ControllerHarness

NAMESPACED = list(rbac_check.REQUIRED)
VOLCANO = ("scheduling.volcano.sh", "podgroups", "delete")
IDENTITY = ("fedtrain.dev", "federatedtrainings", "patch")
OPTIONAL = [
    ("scheduling.k8s.io", "podgroups", "get create"),  # for `scheduling.gang`
    VOLCANO,
    ("kueue.x-k8s.io", "workloads", "list"),  # to say why a Job waits in its queue
    ("fedtrain.dev", "federatedsites", "list"),  # for a private training with sites
    ("", "pods", "delete"),  # to free the disks of a lost node
    ("", "secrets", "create"),  # for the keys of a served exchange volume
    IDENTITY,  # to recognize a restored training; without it, no new training starts
]
"""The operator is ready without these, because only some trainings need them."""
FOR_NEW_TRAININGS = [*NAMESPACED, IDENTITY]
LEASES = list(rbac_check.LEASE_PERMISSIONS)
GATEWAY = [
    ("fedtrain.dev", "federatedsites", "list watch"),
    ("fedtrain.dev", "federatedtrainings", "list watch"),
    ("fedtrain.dev", "federatedsites/status", "update"),
    ("batch", "jobs", "list watch"),
    ("batch", "jobs/status", "update"),
]
AGENT = [
    ("fedtrain.dev", "federatedconsents", "get list watch create"),
    ("fedtrain.dev", "federatedconsents/status", "update"),
    ("batch", "jobs", "get list watch create delete"),
    ("", "pods", "list delete"),
    ("", "events", "list"),
    ("", "persistentvolumeclaims", "get"),
    ("fedtrain.dev", "federatedallowlists", "get list watch"),
    VOLCANO,
]


def rules(granted: list[tuple[str, str, str]]) -> list[dict[str, list[str]]]:
    return [
        {"apiGroups": [group], "resources": [resource], "verbs": verbs.split()}
        for group, resource, verbs in granted
    ]


async def account(
    harness: ControllerHarness, admin: str, name: str, granted: list[tuple[str, str, str]]
) -> str:
    """Make a service account with the permissions `granted` in the harness's namespace, and return
    its kubeconfig. admin: the kubeconfig of the API server's administrator.
    """
    api, namespace = harness.api, harness.namespace
    await api.request("POST", harness.path("serviceaccounts"), {"metadata": {"name": name}})
    roles = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}"
    role = {"metadata": {"name": name}, "rules": rules(granted)}
    await api.request("POST", f"{roles}/roles", role)
    binding = {
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
    }
    await api.request("POST", f"{roles}/rolebindings", binding)
    token = await api.request("POST", harness.path("serviceaccounts", name, "token"), {})
    document = yaml.safe_load(admin)
    document["users"][0]["user"] = {"token": token["status"]["token"]}
    return json.dumps(document)
