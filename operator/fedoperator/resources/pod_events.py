"""Finds the event that explains why a Job, a pod or a claim still waits."""

from collections.abc import Iterable, Sequence

from fedoperator.resources.metadata import View
from fedtrain.contract import Role

CLAIM_NOT_CREATED = "FailedResourceClaimCreation"

_STARTING_COMPONENTS = frozenset(
    {"kubelet", "attachdetach-controller", "persistentvolume-controller", "resource_claim"}
)
"""The parts of Kubernetes that a pod or a claim waits for."""

_WAITING_REASONS = frozenset(
    {"FailedCreate", "FailedScheduling", "Unschedulable", "FailedBinding", "ProvisioningFailed"}
)
"""The warnings of the Job controller, and of schedulers and provisioners, whose names vary."""


def find_last_event(events: Iterable[View]) -> View | None:
    return max(events, key=_get_time, default=None)


def find_last_warning(events: Sequence[View], pods: Sequence[View] = ()) -> View | None:
    """The last warning that still holds.

    Events outlive their causes, so a pod that only pulls a large image may still have the warning
    that it had no node or no volume.
    """
    warnings = filter(_is_obstacle, events)
    return find_last_event(one for one in warnings if not _is_outdated(one, events, pods))


def find_unfinished_pull(events: Sequence[View]) -> View | None:
    """The kubelet's last announcement of a download, unless that container has its image."""
    begun = [event for event in events if event.get("reason") == "Pulling"]
    last = find_last_event(begun)
    if last is None:
        return None
    container = _get_container(last)
    finished = (event for event in events if event.get("reason") == "Pulled")
    return None if container in map(_get_container, finished) else last


def _is_obstacle(event: View) -> bool:
    """Whether an event may be why its object waits. Others warn too, such as a policy that only
    audits. A warning that names no source is taken at its word."""
    if event.get("type") != "Warning" or _is_hub_starting(event):
        return False
    source = (event.get("source") or {}).get("component") or event.get("reportingComponent")
    return not source or source in _STARTING_COMPONENTS or event.get("reason") in _WAITING_REASONS


def _is_hub_starting(event: View) -> bool:
    """The hub's only probe is its startup probe, which fails until the hub listens."""
    _, container = _get_container(event)
    return event.get("reason") == "Unhealthy" and container == f"spec.containers{{{Role.PREPARE}}}"


def _get_container(event: View) -> tuple[str, str]:
    return _get_subject(event), (event.get("involvedObject") or {}).get("fieldPath") or ""


def _is_outdated(warning: View, events: Sequence[View], pods: Sequence[View]) -> bool:
    uid, time = _get_subject(warning), _get_time(warning)
    if warning.get("reason") in ("FailedScheduling", CLAIM_NOT_CREATED):
        return any(pod["metadata"]["uid"] == uid and pod["spec"].get("nodeName") for pod in pods)
    own = [(one.get("reason"), _get_time(one)) for one in events if _get_subject(one) == uid]
    if warning.get("reason") == "FailedCreate":
        # Within one second, a Job may create one pod and be refused the next.
        return any(reason == "SuccessfulCreate" and at > time for reason, at in own)
    # The kubelet turns to the image only when the pod has its volumes and its network.
    return any(reason in ("Pulling", "Pulled") and at >= time for reason, at in own)


def _get_subject(event: View) -> str:
    return (event.get("involvedObject") or {}).get("uid") or ""


def _get_time(event: View) -> str:
    return event.get("lastTimestamp") or event.get("eventTime") or ""
