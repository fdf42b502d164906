"""Makes volumes on demand: a folder for each claim of devcluster's StorageClasses.

The volume controller marks pending claims with the name of their provisioner. For a claim with this
provisioner's name, the provisioner creates a folder and a volume that is bound to the claim. When
the volume is released, the provisioner deletes the folder, then the volume.
"""

import datetime
import pathlib
import shutil
import threading
import time
import typing

from devcluster import api, components, gluster, report, settings

NAME = "fedtrain.dev/folder"
CLAIMS = "/api/v1/persistentvolumeclaims"
VOLUMES = "/api/v1/persistentvolumes"
_WANTED_BY = "volume.kubernetes.io/storage-provisioner"
_MADE_BY = "pv.kubernetes.io/provisioned-by"
_SELECTED_NODE = "volume.kubernetes.io/selected-node"
_FOLDER = "fedtrain.dev/path"
_DISK_MODES = ("ReadWriteOnce", "ReadWriteOncePod")
_WATCH_SECONDS = 60


def build_class(name: str, *, is_default: bool) -> api.Json:
    """One of the StorageClasses in `layout.STORAGE_CLASSES`."""
    annotations = {"storageclass.kubernetes.io/is-default-class": str(is_default).lower()}
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": name, "annotations": annotations},
        "provisioner": NAME,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer" if name == "disk" else "Immediate",
    }


def is_wanted(claim: api.Json) -> bool:
    """Whether a claim waits for a volume from this provisioner."""
    annotations = claim["metadata"].get("annotations", {})
    ours = annotations.get(_WANTED_BY) == NAME
    return ours and "volumeName" not in claim["spec"] and not _leaving(claim)


def is_over(volume: api.Json) -> bool:
    """Whether a volume is from this provisioner, and its claim was deleted."""
    ours = volume["metadata"].get("annotations", {}).get(_MADE_BY) == NAME
    released = volume.get("status", {}).get("phase") == "Released"
    deletes = volume["spec"].get("persistentVolumeReclaimPolicy") == "Delete"
    return ours and released and deletes and not _leaving(volume)


def volume_for(claim: api.Json, current: settings.Settings) -> api.Json:
    """The PersistentVolume for a claim.

    The volume's name contains the claim's UID, so the volume cannot be created twice.
    """
    metadata, spec = claim["metadata"], claim["spec"]
    name = f"pvc-{metadata['uid']}"
    root = current.nodes[0].shared if spec["storageClassName"] == "shared" else current.volumes
    folder = root / f"{metadata['namespace']}_{metadata['name']}_{name}"
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name, "annotations": {_MADE_BY: NAME, _FOLDER: str(folder)}},
        "spec": {
            "capacity": {"storage": spec["resources"]["requests"]["storage"]},
            "accessModes": spec["accessModes"],
            "claimRef": _refer_to(claim),
            "storageClassName": spec["storageClassName"],
            "persistentVolumeReclaimPolicy": "Delete",
            **_build_source(claim, folder),
        },
    }


def find_folder(volume: api.Json) -> pathlib.Path:
    """The folder on this machine that holds the files of a volume from this provisioner."""
    annotations = volume["metadata"]["annotations"]
    # A cluster that an earlier version started has volumes without the annotation.
    return pathlib.Path(annotations.get(_FOLDER) or volume["spec"]["hostPath"]["path"])


def _build_source(claim: api.Json, folder: pathlib.Path) -> api.Json:
    match claim["spec"]["storageClassName"]:
        case "disk":
            node = claim["metadata"]["annotations"][_SELECTED_NODE]
            here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
            affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}
            return {"local": {"path": str(folder)}, "nodeAffinity": affinity}
        case "shared":
            return {"flexVolume": {"driver": gluster.DRIVER, "options": {"folder": folder.name}}}
        case _:
            return {"hostPath": {"path": str(folder), "type": "Directory"}}


def _build_refusal(claim: api.Json) -> api.Json:
    now = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {
        "metadata": {"name": f"refused-{claim['metadata']['uid']}"},
        "involvedObject": _refer_to(claim),
        "type": "Warning",
        "reason": "ProvisioningFailed",
        "message": f'the StorageClass "disk" supports only {" and ".join(_DISK_MODES)}',
        "source": {"component": NAME},
        "firstTimestamp": now,
        "lastTimestamp": now,
    }


def _refer_to(claim: api.Json) -> api.Json:
    reference = {key: claim["metadata"][key] for key in ("name", "namespace", "uid")}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **reference}


def _leaving(thing: api.Json) -> bool:
    return "deletionTimestamp" in thing["metadata"]


def provide(server: api.Server, current: settings.Settings, claim: api.Json) -> None:
    """Create the folder for a claim, and then its PersistentVolume, which pods mount as soon as it
    exists.
    """
    if not is_wanted(claim):
        return
    is_disk = claim["spec"]["storageClassName"] == "disk"
    if is_disk and _SELECTED_NODE not in claim["metadata"]["annotations"]:
        return
    if is_disk and not set(claim["spec"]["accessModes"]) <= set(_DISK_MODES):
        events = f"/api/v1/namespaces/{claim['metadata']['namespace']}/events"
        _create(server, events, _build_refusal(claim))
        return
    volume = volume_for(claim, current)
    folder = find_folder(volume)
    # Pods can write to a disk only through fsGroup, which has no effect on the other classes.
    folder.mkdir(mode=0o755, exist_ok=True)
    if not is_disk:
        folder.chmod(0o777)
    _create(server, VOLUMES, volume)


def _create(server: api.Server, path: str, thing: api.Json) -> None:
    try:
        server.request("POST", path, thing)
        report.say(f"made {thing['metadata']['name']}")
    except api.ApiError as error:
        if error.code != 409:
            raise


def withdraw(server: api.Server, current: settings.Settings, volume: api.Json) -> None:
    """Delete a volume's folder, and then the PersistentVolume, without which nobody would find the
    folder.
    """
    if not is_over(volume):
        return
    folder = find_folder(volume)
    export = gluster.locate_export(current)
    if folder.parent == current.nodes[0].shared:
        folder = export / folder.name  # a squashed root could not delete the pods' folders
    if folder.parent in (current.volumes, export) and folder.exists():
        shutil.rmtree(folder)
    try:
        server.request("DELETE", f"{VOLUMES}/{volume['metadata']['name']}")
        report.say(f"removed {folder.name}")
    except api.ApiError as error:
        if error.code != 404:
            raise


def _follow(
    server: api.Server, current: settings.Settings, path: str, listed: threading.Event
) -> None:
    """Handle all existing claims or volumes, then each one that changes. Begin again when the watch
    for changes ends.
    """
    handle = provide if path == CLAIMS else withdraw
    while True:
        try:
            found: dict[str, typing.Any] = server.request("GET", path)
            for thing in found["items"]:
                handle(server, current, thing)
            listed.set()
            version = found["metadata"]["resourceVersion"]
            for thing in server.watch(path, version, seconds=_WATCH_SECONDS):
                handle(server, current, thing)
        except (api.ApiError, *api.UNREACHABLE) as error:
            report.say(f"{path}: {error}; again in a second")
            time.sleep(1)


def main(current: settings.Settings) -> None:
    """Run the provisioner until killed.

    The provisioner creates the file `.ready` after it has handled all claims and volumes once.
    """
    server = components.server(current, "provisioner")
    current.volumes.mkdir(parents=True, exist_ok=True)
    listed = [threading.Event(), threading.Event()]
    for path, event in zip((CLAIMS, VOLUMES), listed, strict=True):
        arguments = (server, current, path, event)
        threading.Thread(target=_follow, args=arguments, daemon=True).start()
    for event in listed:
        event.wait()
    (current.volumes / ".ready").touch()
    threading.Event().wait()


if __name__ == "__main__":
    main(settings.settings())
