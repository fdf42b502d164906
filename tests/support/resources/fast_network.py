"""The fields of a trainer whose pods get all that a fast network can need."""

from typing import Any

NETWORKS = "k8s.v1.cni.cncf.io/networks"
FAST: dict[str, Any] = {
    "podAnnotations": {NETWORKS: "infiniband"},
    "resourceClaims": [{"name": "nic", "resourceClaimTemplateName": "rdma"}],
    "ipcLock": True,
}
