"""Checks whether a training's pods can share their volumes on the nodes that a cluster has."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal

from fedoperator.api import accelerators
from fedoperator.api.field_types import parse_quantity
from fedoperator.api.pod_defaults import PodDefaults
from fedoperator.api.training import Training
from fedoperator.common.formatting import join_first
from fedoperator.forecast import estimate
from fedoperator.forecast.estimate import Forecast
from fedoperator.resources import claims, jobs, placement, shared_objects, volumes
from fedoperator.resources.metadata import View
from fedoperator.rounds.workloads import Workload

_DISKS = re.compile(r"ebs|pd\.csi|gce-pd|disk|local-path|cinder|rbd|topolvm")
_FILE_SERVICES = re.compile("nfs|efs|file|cephfs|smb|lustre|fsx|gluster")
"""Parts of the names of provisioners. A StorageClass does not say which access modes it offers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """The schedulable nodes, the claims by name, and the provisioner of each StorageClass, with
    that of the default class under None. What the user may not list is empty."""

    nodes: Sequence[View] = ()
    claims: Mapping[str, View] = field(default_factory=dict)
    provisioners: Mapping[str | None, str] = field(default_factory=dict)

    def get_provisioner(self, claim: View) -> str:
        return self.provisioners.get(claim["spec"].get("storageClassName"), "")


def find_conflicts(
    training: Training, needs: Forecast, layout: Layout, defaults: PodDefaults
) -> Iterator[str]:
    """One message for each claim that cannot serve its pods."""
    known = dict(layout.claims)
    if training.spec.exchange.size is not None:
        exchange = shared_objects.build_exchange_claim(training)
        yield from _check_exchange(exchange, layout)
        known.setdefault(exchange["metadata"]["name"], exchange)
    moments = [_group_by_claim(workloads) for workloads in needs.moments]
    for name, users in _group_by_claim(needs.largest).items():
        claim = known.get(name)
        if claim is None or not claims.is_single_node(claim) or len(layout.nodes) < 2:
            continue
        if _FILE_SERVICES.search(layout.get_provisioner(claim)):
            continue
        at_once = [moment.get(name, []) for moment in moments]
        if problem := _check_one_node(users, at_once, layout.nodes, defaults):
            yield (
                f"the claim {name} is ReadWriteOnce, so its pods need one node, but {problem}; "
                f"{claims.describe_sharing([claim])}"
            )


def list_unchecked(training: Training, layout: Layout) -> Iterator[str]:
    """A remark if the exchange needs ReadWriteMany from a provisioner that we don't know."""
    if training.spec.exchange.size is None:
        return
    wanted = shared_objects.build_exchange_claim(training)
    provisioner = layout.get_provisioner(wanted)
    is_known = _DISKS.search(provisioner) or _FILE_SERVICES.search(provisioner)
    if provisioner and not is_known and _needs_shared_volume(wanted, layout):
        yield (
            f"not checked: whether {provisioner} offers ReadWriteMany; if it makes disks, set "
            "exchange.access to Served, and omit accessModes"
        )


def _needs_shared_volume(wanted: View, layout: Layout) -> bool:
    """Whether the claim's class has yet to provide a volume that several nodes can mount."""
    existing = layout.claims.get(wanted["metadata"]["name"])
    return (existing is None or not claims.is_bound(existing)) and not claims.is_single_node(wanted)


def _check_exchange(wanted: View, layout: Layout) -> Iterator[str]:
    existing = layout.claims.get(wanted["metadata"]["name"])
    provisioner = layout.get_provisioner(wanted)
    if existing is not None and (problem := claims.compare(existing, wanted)):
        yield problem.message
    makes_disks = _DISKS.search(provisioner) and not _FILE_SERVICES.search(provisioner)
    if makes_disks and _needs_shared_volume(wanted, layout):
        yield (
            f"exchange.accessModes: {provisioner} makes disks, but this volume needs "
            "ReadWriteMany; set exchange.access to Served without accessModes, use "
            "[ReadWriteOnce] on one node, or set exchange.storageClassName to a file service"
        )


def _check_one_node(
    users: Sequence[Workload],
    moments: Sequence[Sequence[Workload]],
    nodes: Sequence[View],
    defaults: PodDefaults,
) -> str | None:
    """Why no node can run all the workloads that mount a claim."""
    common, names = list(nodes), []
    for workload in (one for one in users if one.trainer is not None):
        pod = jobs.build_job(workload, "", defaults)["spec"]["template"]["spec"]
        placement.tolerate_like(pod, [pod])  # adds the tolerations that come with its GPUs
        wanted = estimate.pod_requests(workload)
        if not any(_admits(node, pod) and _has_room(node, wanted) for node in nodes):
            return None  # the volume is not to blame
        common = [node for node in common if _admits(node, pod) and _has_room(node, wanted)]
        names.append(workload.key.participant)
        if not common:
            whose = join_first(list(dict.fromkeys(reversed(names))), 3)
            return f"none suits the trainer.nodeSelector, tolerations and resources of {whose}"
    for wide in (one for one in users if one.trainer is not None):
        if not any(_has_room(node, estimate.total_requests([wide])) for node in common):
            return f"none has room for the {wide.nodes} trainer.nodes of {wide.key.participant}"
    for at_once in sorted(moments, key=len, reverse=True):
        if problem := _check_room(at_once, common):
            return problem
    return None


def _check_room(at_once: Sequence[Workload], nodes: Sequence[View]) -> str | None:
    total = estimate.total_requests(at_once)
    if any(_has_room(node, total) for node in nodes):
        return None
    short = (n for n, amount in total.items() if not all(_has_room(x, {n: amount}) for x in nodes))
    text = f"none has enough {' and '.join(short)} for all {sum(w.nodes for w in at_once)} at once"
    if any(workload.resident for workload in at_once):
        return f"{text}; lower trainer.resources, or set pods: PerRound, so that they take turns"
    return f"{text}, so they will take turns unless you lower trainer.resources"


def _group_by_claim(workloads: Sequence[Workload]) -> dict[str, list[Workload]]:
    found = defaultdict(list)
    for workload in workloads:
        for name in claims.list_mounted({"volumes": volumes.build_volumes(workload)[0]}):
            found[name].append(workload)
    return found


def _has_room(node: View, wanted: Mapping[str, Decimal]) -> bool:
    room = node["status"].get("allocatable", {})
    amounts = drop_device_classes(wanted).items()
    return all(parse_quantity(room.get(name, 0)) >= amount for name, amount in amounts)


def drop_device_classes(wanted: Mapping[str, Decimal]) -> dict[str, Decimal]:
    """The amounts that can be compared with a node's allocatable resources."""
    return {name: one for name, one in wanted.items() if not accelerators.is_device_class(name)}


def _admits(node: View, pod: View) -> bool:
    """Whether the node has the labels that the pod selects, and only taints that it tolerates."""
    labels = node["metadata"].get("labels") or {}
    taints = (t for t in node["spec"].get("taints") or () if t["effect"] != "PreferNoSchedule")
    return pod.get("nodeSelector", {}).items() <= labels.items() and all(
        any(_tolerates(one, taint) for one in pod.get("tolerations", ())) for taint in taints
    )


def _tolerates(toleration: View, taint: View) -> bool:
    matches = all(toleration.get(name) in (None, "", taint[name]) for name in ("key", "effect"))
    is_equal = toleration.get("value", "") == taint.get("value", "")
    return matches and (toleration.get("operator") == "Exists" or is_equal)
