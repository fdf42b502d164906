"""Copies files from a temporary pod to this machine, as a tar archive."""

import shutil
import tarfile
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import Any

from fedoperator.client.volumes.pod_exec import ExecError, Execute
from fedoperator.common.errors import UsageError

OUTLINE = "+outline"
"""Appended to a folder's name, it leaves its files empty, except descriptions and configs."""
TOKENIZER = "+tokenizer"
"""Appended to a model's folder, it leaves its files empty, except configs and tokenizers."""
LINKS = "+links"
"""Appended to a folder's name, it follows links to files, as in the cache of Hugging Face."""

ONLY = "+only="
"""Appended to a folder's name with a list such as `a,b`, it takes only the files of those
names, in that order. They may be replaced or deleted meanwhile, as those of a ledger are."""

_END = ".end"
"""The archive's last member. Without it, an archive that breaks off after a file looks complete."""

# Files go in alphabetical order, so a site's audit log is at least as new as its head. Names with a
# leading dot are unfinished.
_TAR_SCRIPT = f"""
import os, sys, tarfile
def fail(error):
    raise error
def walk(top):
    try:
        os.lstat(top)
    except FileNotFoundError:
        return
    if os.path.islink(top) or not os.path.isdir(top):
        yield top
        return
    for folder, folders, names in os.walk(top, onerror=fail):
        folders[:] = [name for name in folders if name[0] != "." and name != "lost+found"]
        yield from (os.path.join(folder, name) for name in sorted(names) if name[0] != ".")
def fail_unless_gone(error):
    if not isinstance(error, FileNotFoundError):
        raise error
def add_current(archive, folder, name):
    # SMB deletes a file before it renames the successor.
    for candidate in (name, "." + name + ".new", name):
        member = tarfile.TarInfo(os.path.join(folder, candidate))
        try:
            descriptor = os.open(member.name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except FileNotFoundError:
            continue
        with open(descriptor, "rb") as file:
            member.size = os.fstat(descriptor).st_size
            return archive.addfile(member, file)
os.chdir(sys.argv[1])
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|", dereference=True) as archive:
    for wanted in sys.argv[2:]:
        top, _, only = wanted.partition("{ONLY}")
        if only:
            for folder, folders, _ in os.walk(top, onerror=fail_unless_gone):
                for name in only.split(","):
                    if name not in folders:
                        add_current(archive, folder, name)
            continue
        kept = (".yaml", "config.json") if "{OUTLINE}" in wanted else ""
        kept = (".json", ".model") if "{TOKENIZER}" in wanted else kept
        for path in walk(wanted.partition("+")[0]):
            if not os.path.isfile(path) or os.path.islink(path) and "{LINKS}" not in wanted:
                continue
            if path.endswith(kept):
                archive.add(path)
            else:
                archive.addfile(tarfile.TarInfo(path))
    archive.addfile(tarfile.TarInfo("{_END}"))
"""


def copy_files(execute: Execute, root: str, wanted: Sequence[str], out: Path) -> None:
    """Copy those of the files and folders `wanted` that exist in the pod's folder `root` to `out`.
    Raises UsageError, and OSError if `out` is not writable."""
    with execute(build_command(root, wanted)) as stream:
        incoming: Any = stream
        try:
            with tarfile.open(fileobj=incoming, mode="r|") as archive:
                extract(archive, wanted, out)
        # tarfile raises ValueError or OverflowError for impossible names or times.
        except (tarfile.TarError, ValueError, OverflowError, ExecError) as error:
            cause = stream.last_error or error
            raise UsageError(f"{root.lstrip('/')} was not copied: {cause}") from error


def build_command(root: str, wanted: Sequence[str]) -> list[str]:
    return ["python", "-c", _TAR_SCRIPT, root, *wanted]


def extract(archive: tarfile.TarFile, wanted: Sequence[str], out: Path) -> None:
    """Write the wanted regular files below `out`, without their modes. Raises TarError, OSError."""
    tops = [one.partition("+")[0] for one in wanted]
    for member in archive:
        if member.name == _END:
            return
        path = PurePosixPath(member.name)
        content = archive.extractfile(member) if member.isfile() else None
        is_inside = path.parts and not path.is_absolute() and ".." not in path.parts
        if content is None or not is_inside or not any(map(path.is_relative_to, tops)):
            raise tarfile.TarError(f"the pod sent {member.name[:100]!r}, which was not requested")
        (out / path).parent.mkdir(parents=True, exist_ok=True)
        with (out / path).open("xb") as file:
            shutil.copyfileobj(content, file, 2**20)
    raise tarfile.TarError("the transfer ended early")
