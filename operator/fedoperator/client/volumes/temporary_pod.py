"""Builds and runs the temporary pod, which mounts claims and waits for commands.

No existing pod can do this: the operator mounts no volume, and workloads serve no files. The pod
meets the *restricted* Pod Security Standard, has no service account token, and exits by itself if
we fail to delete it.
"""

import copy
import functools
import json
import sys
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from fedoperator.client.kube import ApiError, Document, ForbiddenError, KubeClient
from fedoperator.client.volumes import pod_exec
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.kube import empty_volumes
from fedoperator.resources import (
    claims,
    containers,
    placement,
    pod_status,
    refusals,
    volume_conflicts,
)
from fedoperator.resources.pod_settings import PodSettings, build_template

CONTAINER = "files"
"""Name of the pod's own container; webhooks may inject others."""

LABELS = {"app.kubernetes.io/managed-by": "fedtrain-cli"}
"""There is no training label, or the training's Services and NetworkPolicies would select it."""

START_TIMEOUT = 180.0
LIFETIME = 12 * 3600
"""Seconds after which Kubernetes ends the pod, which also bounds the duration of a transfer."""

_RESOURCES = {
    "requests": {"cpu": "50m", "memory": "64Mi"},
    "limits": {"cpu": "1", "memory": "512Mi"},
}
_QUIET_SECONDS = 15.0
"""For this long, a pod may wait without an explanation."""

_FATAL_STATES = (
    "ImagePullBackOff",
    "InvalidImageName",
    "ErrImageNeverPull",
    "CreateContainerConfigError",
)

# The container's first process exits once it has been alone for five minutes.
_IDLE_SCRIPT = """
import os, time
idle = 0
while idle < 300:
    time.sleep(1)
    idle = idle + 1 if sum(map(str.isdigit, os.listdir("/proc"))) == 1 else 0
"""


@dataclass(frozen=True, slots=True)
class Mount:
    """A claim, or its folder `sub_path`. `is_input` says that trainings only read the claim, in
    which case a reader must not make the kubelet give its files to the pod's group either."""

    claim: str
    sub_path: str = ""
    is_writable: bool = False
    is_input: bool = False

    @property
    def path(self) -> str:
        return f"/pvc/{self.claim}"


def build_pod(prefix: str, image: str, mounts: Sequence[Mount], settings: PodSettings) -> Document:
    """The manifest of a pod whose name begins with `prefix`. `image` needs to have Python."""
    volumes, mounted = [], []
    for index, mount in enumerate(mounts):
        name, is_read = f"claim-{index}", not mount.is_writable
        source = {"claimName": mount.claim, "readOnly": is_read and mount.is_input}
        volumes.append({"name": name, "persistentVolumeClaim": source})
        mounted.append(
            {"name": name, "mountPath": mount.path, "subPath": mount.sub_path, "readOnly": is_read}
        )
    container = {
        "name": CONTAINER,
        "image": image,
        "command": ["python", "-c", _IDLE_SCRIPT],
        "resources": _RESOURCES,
        "securityContext": {
            **containers.CONTAINER_SECURITY_CONTEXT,
            "readOnlyRootFilesystem": True,
        },
        "volumeMounts": mounted,
    }
    spec = {
        "activeDeadlineSeconds": LIFETIME,
        "terminationGracePeriodSeconds": 0,
        "containers": [container],
        "volumes": volumes,
    }
    pod = build_template(settings, LABELS, spec)
    pod["metadata"]["name"] = f"{_shorten(prefix)}-{uuid.uuid4().hex[:8]}"
    return {"apiVersion": "v1", "kind": "Pod", **pod}


def join_holders(
    pod: Document,
    found: Sequence[Document],
    pods: Sequence[Document],
    phases: Sequence[str] = ("Running",),
) -> None:
    """Send `pod` to the node on which one of `pods` uses its ReadWriteOnce claims, `found`."""
    holders: dict[str, str] = {}
    for claim in filter(claims.is_single_node, found):
        holders |= placement.find_holders(pods, claim["metadata"]["name"], phases)
    if len(holders) != 1:  # a volume that works on two nodes, such as NFS, works on any
        return
    cordoned = {"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}
    others = [one["spec"] for one in pods if one["metadata"]["name"] in holders.values()]
    pod["spec"].pop("nodeSelector", None)
    placement.tolerate_like(pod["spec"], [*others, {"tolerations": [cordoned]}])
    placement.require_nodes(pod["spec"], holders)


def check_rights(server: KubeClient) -> None:
    """Raise UsageError unless this user may create a pod, run a command in it, and delete it."""
    for verb, part in (("create", ""), ("get", "exec"), ("delete", "")):
        wanted = {"verb": verb, "resource": "pods", "subresource": part}
        review = {"spec": {"resourceAttributes": {"namespace": server.namespace, **wanted}}}
        answer = server.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review)
        if not answer["status"]["allowed"]:
            what = f"{verb} pods/{part}".rstrip("/")
            raise UsageError(
                f"this needs a temporary pod, but you may not {what} in namespace "
                f"{server.namespace}; ask for a role such as edit"
            )


def has_prefix(pod: Document, prefix: str) -> bool:
    """Whether `build_pod` has made this pod with that prefix."""
    labels, name = pod["metadata"].get("labels", {}), str(pod["metadata"]["name"])
    return name.rpartition("-")[0] == _shorten(prefix) and LABELS.items() <= labels.items()


def _shorten(prefix: str) -> str:
    return prefix[:54].rstrip(".-")


def has_ended(pod: Document) -> bool:
    return pod.get("status", {}).get("phase") in ("Failed", "Succeeded")


@contextmanager
def start(
    server: KubeClient, pod: Document, timeout: float = START_TIMEOUT
) -> Iterator[pod_exec.Execute]:
    """Create the pod, wait until it runs, and delete it afterwards. An empty disk first takes the
    steps of `empty_volumes`. Raises UsageError."""
    check_rights(server)
    # The pod of a command that was killed would keep its claims from being deleted.
    selector = ",".join(map("=".join, LABELS.items()))
    for old in filter(has_ended, server.list(server.core_path("pods"), labelSelector=selector)):
        server.delete(server.core_path("pods", old["metadata"]["name"]))
    if folders := empty_volumes.list_unchecked(pod["spec"]):
        # With a grace period, the pod exists until the kubelet has unmounted its volumes.
        pod = pod | {"spec": pod["spec"] | {"terminationGracePeriodSeconds": 1}}
    with _run(server, pod, timeout) as execute:
        empty = _list_empty(execute, folders) if folders else []
        if not empty:
            yield execute
            return
    preparer = copy.deepcopy(pod)
    empty_volumes.give_group(preparer["spec"], empty)
    _wait_until_gone(server, pod, timeout)
    with _run(server, preparer, timeout):
        pass  # the kubelet has changed the group before it starts the container
    _wait_until_gone(server, pod, timeout)
    with _run(server, pod, timeout) as execute:
        yield execute


@contextmanager
def _run(server: KubeClient, pod: Document, timeout: float) -> Iterator[pod_exec.Execute]:
    name = pod["metadata"]["name"]
    try:
        _create(server, pod)
        _wait_until_running(server, name, timeout)
        yield functools.partial(pod_exec.execute, server, name, CONTAINER)
    finally:
        server.delete(server.core_path("pods", name))


def _list_empty(execute: pod_exec.Execute, folders: dict[str, str]) -> list[str]:
    """The claims that are new disks, to which the pod cannot write without fsGroup."""
    with execute(empty_volumes.build_check(folders)) as stream:
        return list(json.loads(stream.finish())["result"]["empty"])


def _wait_until_gone(server: KubeClient, pod: Document, timeout: float) -> None:
    """The kubelet applies fsGroup to a local volume only while no other pod has mounted it."""
    name, began = pod["metadata"]["name"], time.monotonic()
    while server.read(server.core_path("pods", name)):
        if time.monotonic() - began >= timeout:
            raise UsageError(f"the pod {name} did not end within {timeout:.0f} s; check its node")
        time.sleep(0.3)


def _create(server: KubeClient, pod: Document) -> None:
    try:
        server.post(server.core_path("pods"), pod)
    except ApiError as error:
        raise ApiError(refusals.add_user_remedy(str(error)), error.status) from error


def _wait_until_running(server: KubeClient, name: str, timeout: float) -> None:
    began, next_note, noted = time.monotonic(), _QUIET_SECONDS, ""
    while pod := server.read(server.core_path("pods", name)):
        status, waited = pod.get("status", {}), time.monotonic() - began
        own = (c for c in status.get("containerStatuses", ()) if c["name"] == CONTAINER)
        state: Document = next((container.get("state", {}) for container in own), {})
        if "running" in state:
            return
        if has_ended(pod):
            cause = status.get("message") or state.get("terminated", {}).get("message")
            raise UsageError(f"the pod {name} has ended: {cause or status['phase']}")
        if (reason := state.get("waiting", {}).get("reason")) in _FATAL_STATES:
            raise UsageError(f"the pod {name} did not start: {reason}: {explain(server, pod)}")
        if waited >= timeout:
            cause = explain(server, pod)
            raise UsageError(f"the pod {name} did not start within {timeout:.0f} s: {cause}")
        if waited >= next_note:
            if (cause := explain(server, pod)) != noted:
                print(escape.line(f"waiting for the pod {name}: {cause}"), file=sys.stderr)
            next_note, noted = waited + _QUIET_SECONDS, cause
        time.sleep(0.3)
    raise UsageError(f"the pod {name} was deleted unexpectedly")


def explain(server: KubeClient, pod: Document) -> str:
    """Why a pod is pending, from its claims, its status and its events."""
    problem = pod_status.explain_pending([pod], _list_events(server, pod))
    if problem and problem.reason == "ImagePullFailed":  # its remedy is meant for a training's Job
        images = ", ".join(repr(one["image"]) for one in pod["spec"]["containers"])
        remedy = "check --image if you passed it, or else the chart's image and pull secrets"
        return f"image {images} cannot be pulled; {remedy}"
    names = [] if pod["spec"].get("nodeName") else claims.list_mounted(pod["spec"])
    try:
        unbound = [c for n in names if (c := server.read_claim(n)) and not claims.is_bound(c)]
    except ForbiddenError:  # a download does not need the right to read claims
        unbound = []
    events = [_list_events(server, claim) for claim in unbound]
    problem = volume_conflicts.blame_unbound(unbound, events, problem) or problem
    return problem.message if problem else "its node is pulling the image or mounting the volumes"


def _list_events(server: KubeClient, about: Document) -> list[Document]:
    selector = f"involvedObject.uid={about['metadata']['uid']}"
    try:
        return server.list(server.core_path("events"), fieldSelector=selector)
    except ForbiddenError:  # without events, the pod's status still names most causes
        return []
