"""The base models that a site keeps, each in `base/<hex of its digest>/` of the agent's folder."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from fedoperator.api.consent_permissions import HubBaseModel
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites import base_model_files

FileStats = Mapping[str, tuple[int, int, int]]
"""Name → size, modification time and inode of each file of a model."""

FOLDER = "base"
SOURCE_FILE = ".source.json"
"""Says under which name a cached model arrived. The digest leaves out hidden files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CachedModel:
    """A base model at the site. source: its name, commit and size, or None if that note is lost."""

    path: Path
    source: HubBaseModel | None


def subpath(digest: str) -> str:
    """The folder of a cached model, relative to the agent's folder."""
    return f"{FOLDER}/{digest.removeprefix('sha256:')}"


def stat_files(path: Path) -> FileStats:
    """The stats of the files below `path`, which change when somebody writes to one."""
    found = ((name, file.stat()) for name, file in base_model_files.find_files(path).items())
    return {name: (one.st_size, one.st_mtime_ns, one.st_ino) for name, one in found}


def list_cached(folder: RunDir) -> Iterator[CachedModel]:
    """The base models that the site keeps."""
    for path in sorted((folder.root / FOLDER).glob("[0-9a-f]" * 64)):
        try:
            source = HubBaseModel.model_validate_json((path / SOURCE_FILE).read_bytes())
        except OSError, ValueError:
            source = None
        yield CachedModel(path=path, source=source)
