"""The files that a site may read of a global model, or of a set of updates that a key holder opens.

A site gets manifest.json without the measurements and rejections of other participants. A site gets
the strategy's state, server.safetensors, only for SCAFFOLD, whose participants need it. Without the
state, manifest.json has the digest of the tensors alone, which is the first half of the digest in
the task.
"""

import functools
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from aiohttp import web

from fedtrain import contract
from fedtrain.common import file_status, locks
from fedtrain.contract import (
    MANIFEST_FILE,
    SCHEMA_FILE,
    SET_FILE,
    SUM_FILE,
    ParticipantTask,
    Role,
    split_digest,
    training_folder,
)

_PUBLIC_MANIFEST_FIELDS = (
    *("version", "training", "round", "n", "base", "digest", "size", "strategy"),
    *("last_accepted", "files", "base_model"),
)
"""Fields of manifest.json that a site may read. With the field `last_accepted`, participants find
the state that they saved with their last accepted update."""


@dataclass(frozen=True, slots=True)
class ModelFiles:
    """A global model as a site sees it. sizes: name → size of each file in bytes. manifest: the
    content of manifest.json, which differs from the file in `folder`. tensors: size of the model's
    tensors in bytes."""

    folder: Path
    sizes: Mapping[str, int]
    manifest: bytes
    tensor_bytes: int

    def send(self, file: str) -> web.StreamResponse:
        """Respond with one of the model's files, or with the bytes in the request's `Range`."""
        if file == MANIFEST_FILE:
            return web.Response(body=self.manifest, content_type="application/json")
        return web.FileResponse(self.folder / file)


def find_model(task: ParticipantTask, exchange: Path) -> ModelFiles:
    """The global model or set of updates that the task reads. A task that makes the initial model
    reads no files.

    exchange: the folder with the models and updates of all trainings. Raises FileNotFoundError if
    the model was deleted.
    """
    source = task.input
    if source is None:
        return ModelFiles(exchange, {}, b"", 0)
    folder = exchange / training_folder(task.training, task.uid) / source
    return _read_update_set(folder) if task.role is Role.OPEN else find_global_model(folder)


def may_reappear(task: ParticipantTask, exchange: Path) -> bool:
    """Whether a task's missing model may only be out of sight, as on a volume that is being mounted
    again. The aggregator prunes a model only after it has published a later one."""
    if task.model is None or task.role is Role.OPEN:
        return False
    number, _ = contract.parse_global_folder(task.model.path)
    rounds = (exchange / training_folder(task.training, task.uid)).glob("global/*")
    return not any(one.name.isdecimal() and int(one.name) > number for one in rounds)


def _read_update_set(folder: Path) -> ModelFiles:
    """The set of updates in `folder`, as a key holder reads it: without the sum of the updates."""
    locks.refresh_folder(folder)
    sizes = {name: (folder / name).stat().st_size for name in (SCHEMA_FILE, SET_FILE)}
    return ModelFiles(folder, sizes, b"", (folder / SUM_FILE).stat().st_size)


@functools.lru_cache(maxsize=16)
def find_global_model(folder: Path) -> ModelFiles:
    """The published global model in `folder`, which never changes."""
    return read_global_model(folder, is_final=False)


def read_global_model(folder: Path, *, is_final: bool) -> ModelFiles:
    """The global model in `folder`. A final model never comes with the strategy's state."""
    locks.refresh_folder(folder)
    manifest = json.loads((folder / MANIFEST_FILE).read_text())
    trimmed = {name: manifest[name] for name in _PUBLIC_MANIFEST_FIELDS if name in manifest}
    trimmed |= {"accepted": [], "rejected": []}
    strategy = str((manifest.get("strategy") or {}).get("name"))
    with_state = not is_final and contract.strategy_info(strategy).control_variates
    if not with_state:
        trimmed["digest"] = split_digest(manifest["digest"])[0]
    text = json.dumps(trimmed, indent=1, sort_keys=True).encode() + b"\n"
    sizes = {
        path.name: path.stat().st_size
        for path in sorted(folder.iterdir())
        if contract.is_model_file(path.name)
        and (with_state or not contract.is_state_file(path.name))
        and file_status.is_file(path)
        and not file_status.is_symlink(path)
    }
    tensors = sum(size for name, size in sizes.items() if name.endswith(".safetensors"))
    return ModelFiles(folder, {**sizes, MANIFEST_FILE: len(text)}, text, tensors)
