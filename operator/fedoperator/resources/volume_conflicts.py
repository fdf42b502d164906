"""Explains a pod that waits because its ReadWriteOnce volume is on another node."""

import re
from collections.abc import Collection, Mapping, Sequence

from fedoperator.resources import claims, placement, pod_events
from fedoperator.resources.labels import ROLE_LABEL, is_resident
from fedoperator.resources.metadata import View, get_label
from fedoperator.rounds.observed import VOLUME_CONFLICT, Problem
from fedtrain.contract import Role

MULTI_ATTACH = "MultiAttach"
"""Reason of an attempt that is repeated on another node, because of where its volume is."""

BESIDE_OUTPUT = "beside-output"
"""The volume by which the pod that binds a served exchange gets into the output's zone."""

_UNBOUND = re.compile("unbound immediate|binding volumes|volumes to bind|enough free storage")
_ELSEWHERE = re.compile(
    r"volume node affinity|PersistentVolume's node affinity|volume zone|\[VolumeBinding\]"
)
"""What the schedulers of different versions say about a node that cannot reach a volume."""


def blame_unbound(
    unbound: Sequence[View], events: Sequence[Sequence[View]], problem: Problem | None
) -> Problem | None:
    """Explain the claim for which a pod waits, given each claim's events and the pod's problem.
    None if it is the other way around, and the claims wait for the pod to get a node."""
    for claim, own in zip(unbound, events, strict=True):
        if warning := pod_events.find_last_warning(own):
            return claims.explain_unbound(claim, warning.get("message"))
    # Without a class, a claim cannot bind, whereas the others may just be waiting for the pod.
    for claim in sorted(unbound, key=lambda one: bool(one["spec"].get("storageClassName"))):
        if claims.get_selected_node(claim) or (problem and _UNBOUND.search(problem.message)):
            return claims.explain_unbound(claim, None)
    return None


def list_unattached(
    single: Sequence[View], events: Sequence[View], known: Collection[str]
) -> list[str]:
    """The claims whose volumes failed to attach according to a pod's events, or are `known` to have
    failed before. Kubernetes reports this once for each node, so later pods get no event."""
    text = " ".join(e.get("message", "") for e in events if e.get("reason") == "FailedAttachVolume")
    volumes = {claim["metadata"]["name"]: claim["spec"].get("volumeName") for claim in single}
    return [name for name, volume in volumes.items() if name in known or f'"{volume}"' in text]


def find_attachments(pod: View, unattached: Sequence[str], pods: Sequence[View]) -> dict[str, str]:
    """Each of these claims that is in use on another node than the pod's → that node. A volume
    that no other pod needs is about to move by itself."""
    by_age = sorted(pods, key=lambda p: (p["metadata"]["creationTimestamp"], p["metadata"]["name"]))
    found = {}
    for name in unattached:
        # Two waiting pods may each have a disk that the other needs, so the older one wins.
        oldest = list(placement.find_holders(by_age, name, ("Pending",)))[:1]
        nodes = list(placement.find_holders(by_age, name)) or oldest
        if nodes and pod["spec"].get("nodeName") not in nodes:
            found[name] = nodes[0]
    return found


def describe_attachments(attachments: Mapping[str, str]) -> str:
    places = (f"claim {name!r} is attached to node {node}" for name, node in attachments.items())
    return f"{', and '.join(places)}; the next attempt runs there"


def list_released_nodes(pod: View, single: Sequence[View], pods: Sequence[View]) -> set[str]:
    """The nodes that a pod requires, although none of its disks is in use there any more."""
    names = (claim["metadata"]["name"] for claim in single)
    used = {n for name in names for n in placement.find_holders(pods, name, ("Pending", "Running"))}
    return placement.list_required_nodes(pod["spec"]) - used


def explain_unschedulable(
    problem: Problem, pod: View, single: Sequence[View], pods: Sequence[View]
) -> Problem:
    """Add to the scheduler's message which claims keep the pod off other nodes, if any do."""
    bound = [claim for claim in single if claims.is_bound(claim)]
    is_tied = placement.list_required_nodes(pod["spec"]) or _ELSEWHERE.search(problem.message)
    if not bound or not is_tied:
        return problem
    is_full = re.search("Insufficient|Too many pods", problem.message) is not None
    places = ", ".join(_describe_place(claim, pods) for claim in bound)
    cause = re.split(r"\. (?:no new claims|preemption:)", problem.message)[0].rstrip(".")
    start = f"the pod must run where its ReadWriteOnce claims are: {places}. {cause}"
    volumes = pod["spec"].get("volumes", ())
    is_beside_output = any(one["name"] == BESIDE_OUTPUT for one in volumes)
    if get_label(pod, ROLE_LABEL) == Role.OUTPUT or is_beside_output:
        cure = "set spec.output.claimName to a new claim, or to a ReadWriteMany one"
        if not is_full and _are_apart(pod, bound):
            return Problem(reason=VOLUME_CONFLICT, message=f"{start}. To cure this, {cure}")
        wait = "lower spec.output.resources" if is_full else "check that node's state"
        return Problem(reason=problem.reason, message=f"{start}. If this lasts, {wait}, or {cure}")
    remedy = "check that node's state, trainer.nodeSelector and trainer.tolerations"
    if is_full:
        remedy = "lower trainer.resources"
        if not is_resident(pod):
            remedy += ", or wait for other pods to end"
    for claim in bound:
        if component := placement.CHART_CLAIMS.get(claim["metadata"]["name"]):
            key = "nodeSelector" if component == "agent" else f"{component}.nodeSelector"
            remedy += f"; the chart's {key} places the {component}, and so its volume"
    # The hub needs the volume's node in any case, but a served one shares it with fewer pods.
    does_serving_help = is_full or get_label(pod, ROLE_LABEL) != Role.PREPARE
    message = (
        f"{start}. To run it there, {remedy}. If it is the wrong node, set trainer.nodeSelector, "
        "and create the training and its claims again, unless they hold results or a ledger; "
        f"{claims.describe_sharing(bound, does_serving_help=does_serving_help)}"
    )
    # On a full node, the pod may still get its turn.
    return Problem(reason=problem.reason if is_full else VOLUME_CONFLICT, message=message)


def _are_apart(pod: View, bound: Sequence[View]) -> bool:
    """Whether the volumes of a pod that has no node stay on different nodes, as far as their claims
    tell. A node that the pod requires has a volume that is only attached there, and may move."""
    nodes = {claims.get_selected_node(claim) or claim["metadata"]["name"] for claim in bound}
    return len(nodes) > 1 and not placement.list_required_nodes(pod["spec"])


def _describe_place(claim: View, pods: Sequence[View]) -> str:
    name = str(claim["metadata"]["name"])
    for node, holder in placement.find_holders(pods, name).items():
        return f"{name} (on node {node} with pod {holder})"
    first = claims.get_selected_node(claim)
    return f"{name} (made for node {first})" if first else name
