"""Keeps copies of the scripts that the owner has allowed, to show later how they have changed.

A copy is named after its digest and is used only if it still has that digest, so whoever can write
to the folder can destroy a copy, but cannot make it show anything else than what was allowed.
"""

import hashlib
import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

from fedoperator.common.files import open_regular
from fedoperator.sites.records.consent.script_digests import is_code
from fedtrain.common.atomic import replace_file

FILE_LIMIT = 2**18
"""Size of the largest file that is copied, in bytes."""

TOTAL_LIMIT = 2**22
"""Bytes that are copied for one consent."""

_SETTINGS_SUFFIXES = (".yaml", ".yml", ".toml", ".ini", ".cfg")


def may_show(path: Path) -> bool:
    """Whether a file is code or settings. Other files that a command names may hold records, and
    so may the outputs in a notebook."""
    suffix = path.suffix.lower()
    return suffix in _SETTINGS_SUFFIXES or (suffix != ".ipynb" and is_code(str(path)))


def read_text(path: Path, digest: str) -> str | None:
    """The file's text, or None unless it is UTF-8, small enough, and has this digest."""
    try:
        with open_regular(path) as file:
            data = file.read(FILE_LIMIT + 1)
        is_same = digest == f"sha256:{hashlib.sha256(data).hexdigest()}"
        return data.decode() if is_same and len(data) <= FILE_LIMIT else None
    except OSError, ValueError:  # ValueError: not UTF-8, or a NUL byte in the path
        return None


@dataclass(frozen=True, slots=True)
class ScriptCopies:
    """The copies of the agent whose --out is `out`."""

    out: Path

    @property
    def folder(self) -> Path:
        return self.out / "consents" / ".scripts"

    def read(self, digest: str) -> str | None:
        return read_text(self._path(digest), digest)

    def keep(self, scripts_folder: Path, digests: Mapping[str, str]) -> None:
        """Copy the files that still have these digests, the nearest first. Raises OSError."""
        room = TOTAL_LIMIT
        for name in sorted(digests, key=lambda name: (name.count("/"), name)):
            path, digest = scripts_folder / name, digests[name]
            text = read_text(path, digest) if may_show(path) else None
            if text is None or (size := len(text.encode())) > room:
                continue
            room -= size
            if self.read(digest) is None:
                self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                replace_file(self._path(digest), text, mode=0o400)

    def remove_others(self, digests: Collection[str]) -> None:
        """Delete the copies that no consent needs. Raises OSError."""
        if not os.path.islink(self.folder):
            for path in set(self.folder.glob("sha256-*")) - set(map(self._path, digests)):
                path.unlink(missing_ok=True)

    def _path(self, digest: str) -> Path:
        return self.folder / digest.replace(":", "-")
