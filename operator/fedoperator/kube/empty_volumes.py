"""Gives the default fsGroup to a user's claim only if that is a new, empty disk.

The kubelet gives every file of each writable volume to a pod's fsGroup. So by default, a pod that
writes to a user's claim has none. But only root can write to a new disk, for which an attempt then
takes three Jobs of the same name:

1. The first runs `volume_check` before its command, and ends early with the claims that are empty.
2. The second has the fsGroup, mounts no other claim, and ends at once.
3. The third does the task, with the group as one of its own. If the volume ignores fsGroup, the
   task reports that it cannot write.

The disk keeps its group, so later tasks need only their first Job.
"""

import inspect
import json

from fedoperator.api.security import DEFAULT_ID
from fedoperator.kube import volume_check
from fedoperator.resources import placement, volume_conflicts
from fedoperator.resources.metadata import Object, View
from fedoperator.resources.pod_status import PREPARING_EXIT
from fedoperator.rounds.observed import PREPARING_VOLUME, WorkloadStatus


def list_unchecked(pod: View) -> dict[str, str]:
    """The folders in which a pod without its fsGroup writes to whole claims, with their names."""
    context = pod["securityContext"]
    groups = (context.get("runAsGroup"), *context.get("supplementalGroups", ()))
    if "fsGroup" in context or DEFAULT_ID not in groups:
        return {}
    names = _name_claims(pod)
    return {
        mount["mountPath"]: names[mount["name"]]
        for mount in pod["containers"][0].get("volumeMounts", ())
        if mount["name"] in names and not (mount.get("readOnly") or mount.get("subPath"))
        if names[mount["name"]] not in placement.CHART_CLAIMS
    }


def build_check(folders: dict[str, str], report: str = "", code: int = 0) -> list[str]:
    """The words that run `volume_check`. Without a command after them, it always ends with `code`,
    and prints a termination message, which it also writes to the file `report`."""
    order = {"claims": folders, "reason": PREPARING_VOLUME, "report": report, "exit": code}
    return ["python", "-I", "-c", inspect.getsource(volume_check), json.dumps(order)]


def give_group(pod: Object, empty: list[str]) -> None:
    """Let a pod have the default fsGroup, and remove all but the `empty` claims from it."""
    others = {name for name, claim in _name_claims(pod).items() if claim not in empty}
    container = pod["containers"][0]
    pod["volumes"] = [one for one in pod["volumes"] if one["name"] not in others]
    container["volumeMounts"] = [m for m in container["volumeMounts"] if m["name"] not in others]
    pod["securityContext"] = pod["securityContext"] | {"fsGroup": DEFAULT_ID}


def add_step(job: Object, previous: WorkloadStatus | None) -> None:
    """Turn a new Job into the step that follows `previous`, which has ended early."""
    pod = job["spec"]["template"]["spec"]
    found = (previous and previous.result) or {}
    folders = list_unchecked(pod)
    if not folders or found.get("checked"):
        return
    container = pod["containers"][0]
    check = build_check(folders, "/dev/termination-log", PREPARING_EXIT)
    reported = found["empty"] if isinstance(found.get("empty"), list) else []
    if empty := [claim for claim in folders.values() if claim in reported]:
        give_group(pod, empty)
        container["command"] = check
        container.pop("args", None)
    else:
        container["command"] = [*check, *container["command"]]
    _report_early_end(job)


def bind_beside(job: Object, claim: str, *, is_output: bool) -> None:
    """Let a Job end as soon as its claims are bound, in the zone of the disk `claim`.

    Only the scheduler knows that zone, and it heeds a volume that nothing mounts. A pod that stayed
    would keep the disk attached to its node.
    """
    pod = job["spec"]["template"]["spec"]
    name = volume_conflicts.BESIDE_OUTPUT if is_output else "beside-input"
    source = {"claimName": claim, "readOnly": True}
    pod["volumes"].append({"name": name, "persistentVolumeClaim": source})
    pod["containers"][0]["command"] = ["python", "-I", "-c", f"raise SystemExit({PREPARING_EXIT})"]
    _report_early_end(job)


def _report_early_end(job: Object) -> None:
    container = job["spec"]["template"]["spec"]["containers"][0]
    # With a rule, the Job's condition has the exit code even after its pods are gone.
    codes = {"containerName": container["name"], "operator": "In", "values": [PREPARING_EXIT]}
    job["spec"]["podFailurePolicy"]["rules"].append({"action": "FailJob", "onExitCodes": codes})


def _name_claims(pod: View) -> dict[str, str]:
    volumes = (one for one in pod.get("volumes", ()) if "persistentVolumeClaim" in one)
    return {one["name"]: one["persistentVolumeClaim"]["claimName"] for one in volumes}
