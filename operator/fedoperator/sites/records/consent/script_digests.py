"""Digests of the scripts that a command runs on a machine, so that a consent covers their content.

They are the `*.py` files in and below the working directory, and the files that the command names.
The agent asks on every poll, so listings and digests are cached until the file's stats change.
"""

import hashlib
import itertools
import json
import os
import re
import stat
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from fedoperator.api.consent_permissions import SCRIPTS_LIMIT, Permissions
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.consent_status import Blocker
from fedoperator.common.files import open_regular
from fedoperator.common.formatting import truncate
from fedoperator.sites.records.consent import blockers
from fedoperator.sites.records.consent.blockers import Reason
from fedtrain.contract import DATA_ENV

FOLDERS_LIMIT = 500
"""Largest number of folders that one search visits."""

_WORDS_LIMIT = 512  # of a command, that are tried as file names
_ENTRIES_LIMIT = 20_000  # that are read of one folder
_CONFIG_SIZE_LIMIT = 2**20  # a named file that is larger, and is not code, counts as data
_HASHED_SIZE_LIMIT = 2**24  # beyond it, size and modification time stand for the content
_SETTLE_NS = 2 * 10**9  # a newer file may change again without getting another timestamp
_CACHE_LIMIT = 20_000

_CODE_SUFFIXES = (".py", ".pyc", ".pyz", ".ipynb", ".sh", ".bash", ".zsh", ".r", ".jl", ".pl")
_DATA_SUFFIXES = (
    *(".csv", ".tsv", ".jsonl", ".ndjson", ".parquet", ".arrow", ".feather", ".xls", ".xlsx"),
    *(".npy", ".npz", ".h5", ".hdf5", ".pt", ".pth", ".ckpt", ".safetensors", ".db", ".sqlite"),
    *(".dcm", ".nii", ".png", ".jpg", ".jpeg", ".gz", ".log"),
)
_SKIPPED_FOLDERS = frozenset({"__pycache__", "site-packages", "node_modules"})
_FOREIGN_MARKERS = ({"pyvenv.cfg"}, {"conda-meta"}, {".lock", "exchange", "children"})
"""The entries of a virtual environment, a conda environment, and an --out folder."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scripts:
    """What a search has found.

    Args:
        digests: By path, which is relative to the working directory for the files in it.
        is_complete: False if a limit has kept the search from some files.
    """

    digests: Mapping[str, str]
    is_complete: bool


@dataclass(frozen=True, slots=True)
class _Listing:
    scripts: Sequence[str] = ()
    folders: Sequence[str] = ()
    is_foreign: bool = False
    is_complete: bool = True


@dataclass(slots=True)
class _StatCache[T]:
    """Remembers what `read` returns for a path, for as long as the path's stats stay the same."""

    read: Callable[[str, os.stat_result], T]
    _known: dict[str, tuple[tuple[int, ...], T]] = field(default_factory=dict)

    def get(self, path: str, stats: os.stat_result) -> T:
        # Unlike the modification time, ctime cannot be set back by `cp -p` or `touch`.
        version = (stats.st_dev, stats.st_ino, stats.st_size, stats.st_mtime_ns, stats.st_ctime_ns)
        known = self._known.get(path)
        if known is not None and known[0] == version:
            return known[1]
        is_settled = abs(time.time_ns() - stats.st_ctime_ns) > _SETTLE_NS
        value = self.read(path, stats)
        if len(self._known) >= _CACHE_LIMIT:
            self._known.clear()
        if is_settled:
            self._known[path] = version, value
        return value


class ScriptScanner:
    """Finds and hashes scripts. A file that cannot be read counts as absent, because the script
    runs as the same user."""

    def __init__(self) -> None:
        self._listings = _StatCache(_list_folder)
        self._digests = _StatCache(_hash_file)

    def scan(self, folder: Path, command: Sequence[str], excluded: Iterable[Path] = ()) -> Scripts:
        """The scripts of `command`, which runs in `folder`. The `excluded` folders hold data."""
        skipped = {_identify(stats) for path in excluded if (stats := _stat(str(path))) is not None}
        words = list(dict.fromkeys(split_words(command)))
        named = [
            path
            for path in (os.path.join(folder, word) for word in words[:_WORDS_LIMIT])
            if _is_script(path, folder, skipped)
        ]
        # Python imports from the folder of its script, which need not be the working directory.
        roots = [str(folder), *(os.path.dirname(path) for path in named if path.endswith(".py"))]
        found, is_complete = self._search(roots, skipped)
        paths = {_name_file(path, folder): path for path in (*named, *found)}
        digests = {
            name: digest
            for name, path in list(paths.items())[:SCRIPTS_LIMIT]
            if (digest := self.read_digest(path)) is not None
        }
        is_complete &= len(words) <= _WORDS_LIMIT and len(paths) <= SCRIPTS_LIMIT
        return Scripts(digests=dict(sorted(digests.items())), is_complete=is_complete)

    def find_changes(
        self, folder: Path, allowed: Mapping[str, str], found: Scripts
    ) -> Iterator[str]:
        """A message for each file that differs from `allowed`. Only code counts as new, because a
        command may also name the files that its script writes."""
        for name, digest in allowed.items():
            current = found.digests.get(name) or self.read_digest(os.path.join(folder, name))
            if current != digest:
                yield f"{name} {'is missing' if current is None else 'has changed'}"
        for name in found.digests:
            if name not in allowed and is_code(os.path.join(folder, name)):
                yield f"{name} is new"

    def read_digest(self, path: str) -> str | None:
        stats = _stat(path)
        try:
            return None if stats is None else self._digests.get(path, stats)
        except OSError:
            return None

    def _search(
        self, roots: Sequence[str], skipped: Collection[tuple[int, int]]
    ) -> tuple[list[str], bool]:
        """The `*.py` files in and below `roots`, nearest first, and whether that is all of them."""
        queue, roots_count = list(dict.fromkeys(roots)), len(set(roots))
        found: list[str] = []
        seen, is_complete = set[tuple[int, int]](), True
        for index, path in enumerate(queue):  # the queue grows meanwhile
            if index == FOLDERS_LIMIT or len(found) > SCRIPTS_LIMIT:
                return found, False
            stats, is_root = _stat(path), index < roots_count
            if stats is None or _identify(stats) in seen:  # links may form a cycle
                continue
            if _identify(stats) in skipped and not is_root:
                continue
            seen.add(_identify(stats))
            try:
                listing = self._listings.get(path, stats)
            except OSError:
                continue
            if is_root or not listing.is_foreign:
                is_complete &= listing.is_complete
                found += (os.path.join(path, name) for name in listing.scripts[: SCRIPTS_LIMIT + 1])
                room = max(0, FOLDERS_LIMIT + 1 - len(queue))
                queue += [os.path.join(path, name) for name in listing.folders[:room]]
        return found, is_complete


def combine(digests: Mapping[str, str]) -> str:
    """One digest for all scripts, which is the same at every site that has the same files."""
    return (
        f"sha256:{hashlib.sha256(json.dumps(dict(digests), sort_keys=True).encode()).hexdigest()}"
    )


def split_words(command: Sequence[str]) -> Iterator[str]:
    """Whatever may be a file name: also in `--config=a.yaml` and in `sh -c "python train.py"`."""
    yield from command
    for argument in command:
        yield argument.partition("=")[2]
        yield from re.split(r"""[\s=;&|'"]+""", argument)


def _is_script(path: str, folder: Path, skipped: Collection[tuple[int, int]]) -> bool:
    """Whether a path from the command is code or configuration, rather than data or a program of
    the system or a virtual environment."""
    stats = _stat(path)
    if stats is None or not stat.S_ISREG(stats.st_mode):
        return False
    if path.lower().endswith(_CODE_SUFFIXES):
        return True
    if path.lower().endswith(_DATA_SUFFIXES):
        return False
    parent = Path(os.path.abspath(path)).parent
    if parent.name in ("bin", "sbin") and folder not in (parent, parent.parent):
        return False
    for above in Path(os.path.realpath(path)).parents:
        if (found := _stat(str(above))) is not None and _identify(found) in skipped:
            return above == folder and is_code(path)  # data and scripts may share one folder
        if above == folder:
            break
    return is_code(path) or stats.st_size <= _CONFIG_SIZE_LIMIT


def is_code(path: str) -> bool:
    if path.lower().endswith(_CODE_SUFFIXES):
        return True
    # On some mounts every file is executable, so the bit alone says too little.
    return not os.path.splitext(path)[1] and os.access(path, os.X_OK)


def _name_file(path: str, folder: Path) -> str:
    """A file's name in a consent, which must be valid UTF-8."""
    plain = Path(path)  # keeps `..`, whose meaning depends on links
    name = plain.relative_to(folder) if plain.is_relative_to(folder) else plain
    return os.fsencode(name).decode(errors="backslashreplace")


def _list_folder(path: str, _: os.stat_result) -> _Listing:
    names: set[str] = set()
    scripts, folders = list[str](), list[str]()
    with os.scandir(path) as entries:
        for entry in entries:
            names.add(entry.name)
            if len(names) > _ENTRIES_LIMIT:
                break
            if entry.name.startswith(".") or entry.name in _SKIPPED_FOLDERS:
                continue
            # Unlike `entry.is_dir`, this does not raise for a link to itself.
            if os.path.isdir(entry.path) if entry.is_symlink() else entry.is_dir():
                folders.append(entry.name)
            elif entry.name.endswith(".py"):
                scripts.append(entry.name)
    is_foreign = any(markers <= names for markers in _FOREIGN_MARKERS)
    return _Listing(sorted(scripts), sorted(folders), is_foreign, len(names) <= _ENTRIES_LIMIT)


def _hash_file(path: str, stats: os.stat_result) -> str | None:
    """The digest that `sha256sum` prints, or None for anything but a regular file."""
    if not stat.S_ISREG(stats.st_mode):
        return None
    with open_regular(Path(path)) as file:
        # Reading no more than the size leaves the files of /proc alone, whose size is 0.
        digest = hashlib.sha256(file.read(min(stats.st_size, _HASHED_SIZE_LIMIT)))
    if stats.st_size > _HASHED_SIZE_LIMIT:
        digest.update(f"{stats.st_size} {stats.st_mtime_ns}".encode())
    return f"sha256:{digest.hexdigest()}"


def _stat(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except OSError, ValueError:  # ValueError: the path has a NUL byte or a lone surrogate
        return None


def _identify(stats: os.stat_result) -> tuple[int, int]:
    return stats.st_dev, stats.st_ino


SCRIPTS_CHANGED = "scripts: the site's files have changed since the owner's consent"
"""All that the coordinator learns about a change, because the names of files stay at the site."""
_MAX_CHANGES = 20


@dataclass(frozen=True, slots=True)
class SiteScripts:
    """The scripts of an agent with `folder` as --scripts and `out` as --out."""

    folder: Path
    out: Path
    _scanner: ScriptScanner = field(default_factory=ScriptScanner)

    def find_folder(self, give: SiteSettings) -> Path:
        """The working directory of a consent's command."""
        return self.folder if give.folder is None else Path(give.folder).resolve()

    def scan(self, request: Permissions, give: SiteSettings) -> Scripts:
        """The scripts that the command of `request` would run now."""
        folder = self.find_folder(give)
        # The coordinator's DATA must not count here, or it could take code out of the consent.
        own = (give.env.get(DATA_ENV, os.environ.get(DATA_ENV)), give.base_folder)
        excluded = [self.out, *(folder / path for path in own if path)]
        return self._scanner.scan(folder, [*request.command, *request.args], excluded)

    def find_changes(self, allow: Permissions, give: SiteSettings) -> list[Blocker]:
        """Why `allow` no longer covers the scripts, or nothing."""
        if allow.scripts is None:
            return []
        folder, found = self.find_folder(give), self.scan(allow, give)
        changes = self._scanner.find_changes(folder, allow.scripts, found)
        named = [truncate(change, 500) for change in itertools.islice(changes, _MAX_CHANGES)]
        return (
            [blockers.build(Reason.SCRIPTS_CHANGED, SCRIPTS_CHANGED, details=named)]
            if named
            else []
        )
