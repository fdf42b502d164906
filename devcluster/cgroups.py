"""Creates and removes the cgroup in which the kubelet runs pods: a folder in each of the machine's
cgroup hierarchies.
"""

import contextlib
import os
import pathlib

from devcluster import report

ROOT = pathlib.Path("/sys/fs/cgroup")


def hierarchies() -> list[pathlib.Path]:
    """The mount points of this machine's cgroup hierarchies, v1 and v2."""
    found = []
    for line in pathlib.Path("/proc/self/mounts").read_text().splitlines():
        _, where, kind, *_ = line.split()
        if kind in ("cgroup", "cgroup2"):
            found.append(pathlib.Path(where))
    return found


def create(node: str) -> None:
    """Create a node's cgroup in each hierarchy.

    The kubelet does not start if its cgroup is missing in a hierarchy.
    """
    _enable_controllers(ROOT)
    for hierarchy in hierarchies():
        group = hierarchy / node
        group.mkdir(exist_ok=True)
        for name in ("cpuset.cpus", "cpuset.mems"):
            # A new v1 cpuset is empty, and an empty cpuset accepts no process.
            inherited = hierarchy / name
            if inherited.exists() and not (group / name).read_text().strip():
                (group / name).write_text(inherited.read_text())


def _enable_controllers(hierarchy: pathlib.Path) -> None:
    """Pass all controllers of a v2 hierarchy on to its children.

    systemd enables only those that it uses, but the kubelet also demands cpuset and hugetlb.
    """
    available, enabled = hierarchy / "cgroup.controllers", hierarchy / "cgroup.subtree_control"
    if not available.exists():
        return
    missing = sorted(set(available.read_text().split()) - set(enabled.read_text().split()))
    if not missing:
        return
    try:
        enabled.write_text(" ".join(f"+{name}" for name in missing))
    except OSError as error:
        raise report.DevclusterError(
            f"cannot enable {', '.join(missing)} in {enabled}: {error.strerror}; "
            "start the cluster on a machine or a virtual machine, not in a container"
        ) from error


def members(node: str) -> list[int]:
    """The pids of all processes in a node's cgroups, which are the processes of pods."""
    pids: set[int] = set()
    for group in _groups(node):
        try:
            pids.update(int(pid) for pid in (group / "cgroup.procs").read_text().split())
        except FileNotFoundError, OSError:
            continue
    return sorted(pids)


def remove(node: str) -> None:
    """Remove a node's cgroups, children first. The cgroups must have no processes."""
    for group in _groups(node):
        with contextlib.suppress(FileNotFoundError):  # a cgroup that has vanished needs no removal
            group.rmdir()


def _groups(node: str) -> list[pathlib.Path]:
    """A node's cgroups in all hierarchies, the deepest first.

    `os.walk` skips cgroups that vanish during the search, while `Path.rglob` would raise an
    exception.
    """
    return [
        pathlib.Path(group)
        for hierarchy in hierarchies()
        for group, _, _ in os.walk(hierarchy / node, topdown=False)
    ]
