"""The fields of a trainer that give its pods a fast network, such as InfiniBand or RoCE.

Each of them gives a pod more than it has otherwise, so all are off by default, and at a site only
the owner of the data can set them.
"""

import json
from typing import Annotated, ClassVar

from pydantic import Field

from fedoperator.api.base import KEYED_BY_NAME, Model, Name, Rule
from fedoperator.api.field_types import ObjectName

ANNOTATIONS = (
    "k8s.v1.cni.cncf.io/networks",
    "networking.gke.io/default-interface",
    "networking.gke.io/interfaces",
)
"""The annotations with which Multus and GKE attach networks. No others are allowed, because they
could turn off AppArmor, inject a sidecar or a host's device, or mislead Kueue or fedtrain."""

PodAnnotations = Annotated[
    dict[str, Annotated[str, Field(max_length=4096)]], Field(max_length=len(ANNOTATIONS))
]


class ResourceClaim(Model):
    """Devices that each pod gets through dynamic resource allocation (DRA)."""

    name: Name
    """Name of the claim within the pod."""

    resource_claim_template_name: ObjectName
    """ResourceClaimTemplate in the pod's namespace, from which each pod gets its own claim."""


ResourceClaims = Annotated[
    list[ResourceClaim], Field(max_length=16, json_schema_extra=KEYED_BY_NAME)
]

ANNOTATIONS_RULE = Rule(
    field="podAnnotations",
    cel=(
        "!has(self.podAnnotations) || "
        f"self.podAnnotations.all(key, key in {json.dumps(ANNOTATIONS)})"
    ),
    check=lambda fields: set(fields.pod_annotations or ()) <= set(ANNOTATIONS),
    message=f"has a key that attaches no network; use only {', '.join(ANNOTATIONS)}",
)


class FastNetwork(Model):
    """What pods get for a fast network."""

    rules: ClassVar[tuple[Rule, ...]] = (ANNOTATIONS_RULE,)

    pod_annotations: PodAnnotations | None = None
    """Annotations that attach further networks to the pods: k8s.v1.cni.cncf.io/networks (Multus),
    networking.gke.io/interfaces and networking.gke.io/default-interface. NetworkPolicies do not
    apply to these networks."""

    resource_claims: ResourceClaims | None = None
    """Devices, such as network cards or GPUs, that each pod gets through dynamic resource
    allocation. GPUs in a claim are not counted as ranks, so they need processesPerNode."""

    ipc_lock: bool | None = None
    """Whether the container keeps the capability IPC_LOCK, with which RDMA pins memory. Pod
    Security admits that only at the level privileged. As the pods do not run as root, a program
    also needs it as a file capability; a higher memlock limit on the node needs neither."""

    @property
    def has_fast_network(self) -> bool:
        return bool(self.pod_annotations or self.resource_claims or self.ipc_lock)


FIELDS = tuple(FastNetwork.model_fields)

OFF_AT_SITE = (
    "podAnnotations, resourceClaims and ipcLock are off at this site; set the chart's "
    "site.fastNetworks, or remove them from spec.give.trainer"
)
