"""Removes the cluster for `down`, also after a crash.

`down` finds processes by their records, cgroups, sockets and network namespace, never by their
names. `down` unmounts everything that is mounted under the state folder. Network rules disappear
with the network namespace.
"""

import functools
import json
import os
import pathlib
import shutil
import time
import typing

from devcluster import cgroups, network, process, report, settings, shell

# Folders outside the state folder that the kubelet and containerd always create, and never remove.
OUTSIDE = tuple(
    pathlib.Path(path)
    for path in (
        "/run/containerd",
        "/run/nri",
        "/var/lib/cni",
        "/var/lib/kubelet",
        "/var/log/containers",
        "/var/log/pods",
    )
)
_BEFORE = "before.json"
# Seconds between SIGTERM and SIGKILL. One second is enough, since nobody needs the data of the
# cluster's processes.
_PATIENCE = 1.0
# Settings of the machine that the kubelet changes and `down` restores.
TUNABLES = tuple(
    pathlib.Path("/proc/sys") / name
    for name in (
        "vm/overcommit_memory",
        "vm/panic_on_oom",
        "kernel/panic",
        "kernel/panic_on_oops",
        "kernel/keys/root_maxkeys",
        "kernel/keys/root_maxbytes",
    )
)


def remember(current: settings.Settings) -> None:
    """Save the machine's settings before the first `up`, so that `down` can restore them.

    If another cluster has changed the machine's settings already, copy the settings that the other
    cluster has saved. The file with the saved settings also marks the state folder as devcluster's,
    so that `down` may delete the folder. Raises DevclusterError if the state folder has files, but
    no saved settings.
    """
    state = current.state
    file = state / _BEFORE
    if file.exists():
        return
    if state.exists() and any(state.iterdir()):
        raise report.DevclusterError(f"{state} holds something else; set FEDTRAIN_STATE anew")
    if others := saved_by_others(current):
        shell.write(file, others[0].read_text())
        return
    tunables = {str(path): path.read_text().strip() for path in TUNABLES if path.exists()}
    absent = [str(path) for path in OUTSIDE if not path.exists()]
    shell.write(file, json.dumps({"tunables": tunables, "absent": absent}))


def saved_by_others(current: settings.Settings) -> list[pathlib.Path]:
    """The files with the machine's settings that other clusters have saved.

    All clusters share the machine's settings and the folders in OUTSIDE, so only the `down` of the
    last cluster restores them.
    """
    files = [state / _BEFORE for state in current.other_states]
    return [file for file in files if file.exists()]


def everything(current: settings.Settings) -> None:
    """Stop and remove the cluster, even if parts of it are missing."""
    state = current.state
    records = [process.Record(file) for file in sorted((state / "pids").glob("*.json"))]
    for name in ("provisioner", "kube-controller-manager"):
        process.Record(state / "pids" / f"{name}.json").stop(seconds=_PATIENCE)
    for node in current.nodes:
        stop_node(current, node)
    running = [record.running() for record in records]
    process.end([one for one in running if one is not None], seconds=_PATIENCE)
    for node in current.nodes:
        inhabitants = functools.partial(network.inhabitants, node.netns)
        process.kill_all(inhabitants, what="processes in the namespace")
    unmount(state)
    for node in current.nodes:
        cgroups.remove(node.name)
    network.remove(current.place.name, current.nodes[0].netns)
    if (state / _BEFORE).exists():
        if not saved_by_others(current):
            _restore(json.loads((state / _BEFORE).read_text()))
        _remove(state)


def stop_node(current: settings.Settings, node: settings.Node) -> None:
    """Kill a node's kubelet, containerd and pods, without a word to the API server."""
    # Stop the kubelet first, because it restarts containers.
    for name in ("kubelet", "containerd"):
        process.Record(current.state / "pids" / f"{name}{node.suffix}.json").stop(seconds=_PATIENCE)
    process.kill_all(lambda: cgroups.members(node.name), what="processes of pods")
    process.kill_all(lambda: shims(node.containerd_socket), what="containerd's shims")


def _remove(state: pathlib.Path) -> None:
    """Rename the state folder, and start a process that deletes the folder.

    Some disks need minutes to delete gigabytes of unpacked images. The process that `_remove`
    starts also deletes state folders that an earlier `down` left.
    """
    state.rename(state.with_name(f"{state.name}.removed-{time.time_ns()}"))
    removed = [str(path) for path in state.parent.glob(f"{state.name}.removed-*")]
    report.say(f"deleting {', '.join(removed)} in the background")
    # The shell ends at once, so `rm` is no child process of devcluster.
    script = 'setsid rm -rf -- "$@" </dev/null >/dev/null 2>&1 &'
    shell.run("sh", "-c", script, "sh", *removed)


def shims(socket: pathlib.Path) -> list[int]:
    """The pids of containerd's shims, one for each pod. The path of containerd's socket in their
    command lines identifies them.

    Shims survive the end of containerd.
    """
    found = []
    for pid in process.all_processes():
        try:
            words = pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except FileNotFoundError, ProcessLookupError:
            continue
        serves = os.fsencode(socket) in words
        if serves and words[0].endswith(b"containerd-shim-runc-v2") and process.identify(pid):
            found.append(pid)
    return found


def mounts(folder: pathlib.Path) -> list[pathlib.Path]:
    """The mount points under a folder, the newest first."""
    found = []
    for line in pathlib.Path("/proc/self/mounts").read_text().splitlines():
        # The kernel escapes spaces in paths as \040.
        where = pathlib.Path(line.split()[1].encode().decode("unicode_escape"))
        if where.is_relative_to(folder):
            found.append(where)
    return found[::-1]


def unmount(folder: pathlib.Path) -> None:
    """Unmount all mounts under a folder.

    If a mount is still busy, detach it (`umount --lazy`), since the processes that used it have
    ended.
    """
    for where in mounts(folder):
        try:
            shell.run("umount", where)
        except report.DevclusterError:
            shell.run("umount", "--lazy", where)


def _restore(before: dict[str, typing.Any]) -> None:
    for path, value in before["tunables"].items():
        tunable = pathlib.Path(path)
        if tunable.read_text().strip() != value:
            tunable.write_text(value)
    for path in before["absent"]:
        if pathlib.Path(path).exists():
            unmount(pathlib.Path(path))
            shutil.rmtree(path)
