"""Keeps a site in the image `recipes` from storing its ledger where it ends with the container.

The next container would start with an empty ledger and no limit, and nobody would notice.
"""

import os
import re
from dataclasses import dataclass
from pathlib import Path

from fedoperator.common import container_command
from fedoperator.common.errors import UsageError
from fedoperator.sites.records.ledger import location

CONTAINER_ENV = "FEDTRAIN_IN_CONTAINER"
"""Set by the image. Elsewhere, `/` is a disk like any other."""

MOUNT_TABLE = Path("/proc/self/mountinfo")

_MEMORY_TYPES = {"tmpfs", "ramfs", "devtmpfs"}
_IMAGE_TYPES = {
    "overlay",
    "fuse.fuse-overlayfs",
    "squashfs",
    "fuse.squashfuse",
    "fuse.squashfuse_ll",
}
_ANONYMOUS_VOLUME = re.compile(r"/[0-9a-f]{64}/_data(/|$)|/kubernetes\.io~empty-dir/")
"""Docker and Podman give a volume without a name 64 random digits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mount:
    """A line of proc_pid_mountinfo(5). `source` is the mounted folder, within its file system."""

    id: str
    parent: str
    source: str
    point: Path
    type: str


def check_lasting(folder: Path) -> None:
    """In the image, raise UsageError unless the folder and its ledgers outlast the container."""
    if not os.environ.get(CONTAINER_ENV):
        return
    try:
        mounts = _parse_mounts(os.fsdecode(MOUNT_TABLE.read_bytes()))
    except OSError as error:
        raise UsageError(f"cannot tell whether {folder} is on a volume: {error}") from error
    for path in (folder, folder / location.FOLDER):
        real = Path(os.path.realpath(path))
        if place := _describe_temporary(_find_mount(real, mounts)):
            raise UsageError(
                f"{real} is on {place}, so the privacy ledger would be lost with the container; "
                f"{_format_remedy(real)}"
            )


def _format_remedy(folder: Path) -> str:
    flag = f"--volume FOLDER:{folder}"
    if folder.is_relative_to(container_command.HOME):
        flag = container_command.HOME_FLAG
    return f"mount a folder of the host with `{flag}` (in Apptainer, --bind)"


def _describe_temporary(mount: Mount | None) -> str | None:
    """What makes the mount end with the container. A chroot's table may lack its root."""
    if mount is None or mount.point == Path("/") or mount.type in _IMAGE_TYPES:
        return "the container's own file system"
    if mount.type in _MEMORY_TYPES:
        return f"a {mount.type}"
    if _ANONYMOUS_VOLUME.search(mount.source):
        return "an anonymous volume"
    return None


def _find_mount(path: Path, mounts: list[Mount]) -> Mount | None:
    """Descend as the kernel does, because the table also lists mounts that others have covered."""
    above = [mount for mount in mounts if path.is_relative_to(mount.point)]
    ids = {mount.id for mount in above}
    candidates = [one for one in above if one.parent not in ids or one.parent == one.id]
    found = None
    while candidates:
        found = min(candidates, key=lambda mount: len(mount.point.parts))
        candidates = [one for one in above if one.parent == found.id and one is not found]
    return found


def _parse_mounts(table: str) -> list[Mount]:
    mounts = []
    for line in filter(None, table.split("\n")):
        fields = [_unescape(field) for field in line.split(" ")]
        own_id, parent, _, source, point = fields[:5]
        kind = fields[fields.index("-") + 1]
        mounts.append(Mount(id=own_id, parent=parent, source=source, point=Path(point), type=kind))
    return mounts


def _unescape(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), field)
