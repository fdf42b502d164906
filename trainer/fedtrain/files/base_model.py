"""Finds and checks the frozen base model of LoRA adapters, which all participants must share.

With `spec.model.base`, pods mount its folder read-only. Its digest is the sha256 of one line per
file, sorted by name: the compact JSON list [relative path, sha256 of the file]. Hidden files are
skipped, and links to files are followed, since the Hugging Face cache consists of them. Hashes are
cached on the scratch volume for as long as a file's size, time and inode stay the same.
"""

import contextlib
import hashlib
import json
import os
import queue
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from fedtrain.common import atomic, limits
from fedtrain.contract import BASE_ENV, SCRATCH_ENV, base_digest
from fedtrain.errors import ContractError, DataError
from fedtrain.files import base_listing, git_lfs

UNREADABLE = "save_pretrained() lets only the owner read its files: run chmod -R a+rX {}"
"""Remedy for an unreadable base model: pods run as another user than the owner of its files."""

CACHE_FILE = "base-model.json"

_BLOCK = 4 * 2**20
"""Bytes to hash at once. After each block, a thread may have to wait 5 ms for the GIL."""

_MOST_THREADS = 8
"""Each hashes about 1 GB/s, so more would only wait for the disk, and hold blocks in memory."""

_Hashes = dict[str, tuple[list[int], str]]
"""For each file's name: its size, time and inode, and its sha256."""

_early: list[tuple[threading.Thread, _Hashes]] = []
"""What `start_hashing` has begun, until `check_digest` takes it."""


def base_model(default: str | os.PathLike[str] | None = None) -> Path:
    """Return the folder of the frozen base model, from which you load the model before `rounds`.

    Args:
        default: The folder to use outside a federation, or if `spec.model.base` is not set.

    Raises:
        ContractError: NoBaseModel, if neither `spec.model.base` nor `default` names a folder.
        DataError: BaseModelMissing, if the weights are only Git LFS pointers.
    """
    folder = os.environ.get(BASE_ENV) or default
    if folder is None:
        message = "there is no base model; set spec.model.base, or pass a path to base_model(PATH)"
        raise ContractError("NoBaseModel", message)
    if (pointer := git_lfs.find_pointer(Path(folder))) is not None:
        raise DataError("BaseModelMissing", f"the base model in {folder}: {pointer}")
    return Path(folder)


def start_hashing() -> None:
    """Hash the base model for `check_digest`, while this process imports libraries and loads it."""
    folder = os.environ.get(BASE_ENV)
    if folder is None or os.environ.get("RANK", "0") != "0":
        return
    hashes: _Hashes = {}

    def hash_all() -> None:
        with contextlib.suppress(OSError):  # `check_digest` meets the same error, and reports it
            names = walk_files(Path(folder))
            hashes.update(_update_hashes(Path(folder), names, _get_scratch(), {}))

    thread = threading.Thread(target=hash_all, name="hash-base-model", daemon=True)
    thread.start()
    _early.append((thread, hashes))


def check_digest(
    from_spec: str | None, from_manifest: str | None, read_schema: Callable[[], str] | None = None
) -> base_listing.Files | None:
    """Check this participant's base model against both digests, and return its files, if any.

    read_schema: returns the global model's schema.json, from which a mismatch is explained.
    Raises DataError (BaseModelMismatch, BaseModelMissing), which fails only this participant.
    """
    folder = os.environ.get(BASE_ENV)
    if folder is None:
        if from_spec or from_manifest:
            message = (
                f"the federation uses the base model {from_spec or from_manifest}, but none is set"
            )
            raise DataError("BaseModelMissing", f"{message}; name your copy in the site's consent")
        return None
    hashes: _Hashes = {}
    if _early:
        thread, hashes = _early.pop()
        thread.join()
    try:
        files = _hash_folder(Path(folder), _get_scratch(), hashes)
    except OSError as error:
        message = f"the base model cannot be read: {error}"
        if isinstance(error, PermissionError):
            message += f"; {UNREADABLE.format(folder)}"
        raise DataError("BaseModelMissing", message) from error
    found = base_digest(files)
    for wanted in (from_spec, from_manifest):
        if wanted is not None and found != wanted:
            schema_text = read_schema() if read_schema else None
            difference = base_listing.explain_mismatch(files, wanted, schema_text)
            raise DataError(
                "BaseModelMismatch",
                f"the base model in {folder} differs ({difference}); use the same files, or name "
                f"another copy in participants[].base; it has the digest {found}, but the "
                f"federation uses {wanted}",
            )
    return files


def compute_digest(folder: Path, scratch: Path | None = None) -> str:
    """Return the base model's digest, `sha256:<hex>`, computed from all files of `folder`.

    scratch: folder for the cache of the files' hashes, or None. Raises DataError (BaseModelMissing)
    if `folder` has no files, and OSError if a file cannot be read.
    """
    return base_digest(_hash_folder(folder, scratch, {}))


def _hash_folder(folder: Path, scratch: Path | None, known: _Hashes) -> dict[str, str]:
    hashes = _update_hashes(folder, sorted(walk_files(folder)), scratch, known)
    if not hashes:
        message = f"{folder} holds no files; set model.base.path to a folder of the claim"
        raise DataError("BaseModelMissing", message)
    return {name: sha256 for name, (_, sha256) in hashes.items()}


def hash_files(folder: Path, names: Iterable[str], scratch: Path | None = None) -> dict[str, str]:
    """The sha256 of each file of `names` below `folder`. `scratch` is as for `compute_digest`."""
    hashes = _update_hashes(folder, names, scratch, {})
    return {name: sha256 for name, (_, sha256) in hashes.items()}


def _update_hashes(
    folder: Path, names: Iterable[str], scratch: Path | None, known: _Hashes
) -> _Hashes:
    """Read only the files that neither `known` nor the cache has in their current state."""
    if scratch is not None:
        known = _read_cache(scratch) | known
    keys = {}
    for name in names:
        status = (folder / name).stat()
        keys[name] = [status.st_size, status.st_mtime_ns, status.st_ino]
    changed = [name for name, key in keys.items() if name not in known or known[name][0] != key]
    changed.sort(key=lambda name: keys[name][0], reverse=True)  # so that the threads end together
    fresh = _hash_in_parallel(folder, changed)
    hashes = {name: (keys[name], fresh[name]) if name in fresh else known[name] for name in keys}
    if scratch is not None and not all(known.get(name) == hashes[name] for name in hashes):
        _write_cache(scratch, hashes)
    return hashes


def _hash_in_parallel(folder: Path, names: Sequence[str]) -> dict[str, str]:
    """The sha256 of each file. Raises the first error at once, and then begins no further file.

    The threads are daemons, because those of a ThreadPoolExecutor would keep a process that fails
    or is stopped from exiting until they have read their files.
    """
    waiting, lock, has_ended = iter(names), threading.Lock(), threading.Event()
    results = queue.SimpleQueue[tuple[str, str] | Exception]()

    def hash_waiting() -> None:
        while not has_ended.is_set():
            with lock:
                name = next(waiting, None)
            if name is None:
                return
            try:
                results.put((name, _sha256(folder / name)))
            except Exception as error:
                has_ended.set()
                results.put(error)

    hashes = {}
    try:
        for _ in range(min(len(names), limits.count_usable_cpus(), _MOST_THREADS)):
            threading.Thread(target=hash_waiting, name="hash-file", daemon=True).start()
        for _ in names:
            result = results.get()
            if isinstance(result, Exception):
                raise result
            name, sha256 = result
            hashes[name] = sha256
    finally:
        has_ended.set()
    return hashes


def _get_scratch() -> Path | None:
    scratch = os.environ.get(SCRATCH_ENV)
    return None if scratch is None else Path(scratch)


def walk_files(folder: Path) -> Iterator[str]:
    """Yield the relative path of every file below `folder` that is not hidden."""
    for at, folders, files in os.walk(folder):
        folders[:] = [name for name in folders if not name.startswith(".")]
        below = Path(at).relative_to(folder)
        yield from ((below / name).as_posix() for name in files if not name.startswith("."))


def _sha256(path: Path) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while block := file.read(_BLOCK):
            digest.update(block)
    return digest.hexdigest()


def _read_cache(scratch: Path) -> _Hashes:
    try:
        document = json.loads((scratch / CACHE_FILE).read_text(encoding="utf-8"))
        return {name: ([int(n) for n in key], str(sha)) for name, (key, sha) in document.items()}
    except OSError, ValueError, TypeError, AttributeError:
        return {}  # without a valid cache, `compute_digest` hashes the files again


def _write_cache(scratch: Path, hashes: _Hashes) -> None:
    with contextlib.suppress(OSError):  # without the cache, the next check only takes longer
        scratch.mkdir(parents=True, exist_ok=True)
        atomic.replace_file(scratch / CACHE_FILE, json.dumps(hashes))
