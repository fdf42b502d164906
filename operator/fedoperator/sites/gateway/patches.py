"""Announces and sends the patches that lead to the global model of a task.

The list of offers only says from which earlier models there is a way, and how many bytes it takes.
An agent that holds one of these models then asks for the patches themselves. One that has
only begun to download such a model may finish it, for as long as the aggregator keeps it.
"""

import asyncio
import functools
import logging
from dataclasses import replace
from pathlib import Path

from aiohttp import web

from fedoperator.sites.gateway.errors import RequestError
from fedoperator.sites.gateway.model_files import ModelFiles, find_model
from fedoperator.sites.gateway.task_store import TaskStore, get_task
from fedtrain import contract
from fedtrain.contract import MANIFEST_FILE, ModelRef, ParticipantTask, Patch, Role

MAX_PATCHES = 64
"""Longest chain that a site is offered. A mostly frozen model can have thousands of patches."""

_log = logging.getLogger(__name__)


def describe_patches(task: ParticipantTask, exchange: Path) -> dict[str, int]:
    """Folder of an earlier model → bytes of the patches that turn it into the task's model."""
    sizes, total = {}, 0
    for patch in reversed(_find_chain(task, exchange)):
        sizes[patch.base_folder] = total = total + patch.size
    return sizes


class PatchHandlers:
    """Handles downloads of patches. A site gets only those that lead to a model of its tasks."""

    def __init__(self, store: TaskStore, exchange: Path) -> None:
        self._store = store
        self._exchange = exchange

    async def send_list(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send the descriptors of the patches that follow the model `from`, oldest first, and the
        sizes of that model's files unless it has been pruned."""
        task = get_task(self._store, site, request.match_info["id"]).offer.task
        chain = await asyncio.to_thread(_find_chain, task, self._exchange)
        base = request.query.get("from", "")
        for index, patch in enumerate(chain):
            if patch.base_folder == base:
                model = await asyncio.to_thread(_find_base, task, self._exchange, patch)
                patches = [one.to_dict() for one in chain[index:]]
                files = {} if model is None else dict(model.sizes)
                return web.json_response({"patches": patches, "baseFiles": files})
        raise RequestError(404, "PatchUnknown", f"no patch applies to {base[:200]!r}")

    async def send_file(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the patch of a round, or the bytes in `Range`."""
        task = get_task(self._store, site, request.match_info["id"]).offer.task
        number, file = request.match_info["round"], request.match_info["file"]
        path = await asyncio.to_thread(_find_file, task, self._exchange, number, file)
        if path is None:
            # Not 410, because the task is still wanted, and the site can take the whole model.
            message = f"the gateway has no intact {file[:200]!r} for round {number[:20]!r}"
            raise RequestError(404, "PatchUnknown", message)
        return web.FileResponse(path)

    async def send_base_file(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the model that a round's patch applies to, or the bytes in `Range`."""
        task = get_task(self._store, site, request.match_info["id"]).offer.task
        number, file = request.match_info["round"], request.match_info["file"]
        for patch in await asyncio.to_thread(_find_chain, task, self._exchange):
            if str(patch.round) == number:
                model = await asyncio.to_thread(_find_base, task, self._exchange, patch)
                if model is not None and file == MANIFEST_FILE:
                    return web.Response(body=model.manifest, content_type="application/json")
                if model is not None and file in model.sizes:
                    return web.FileResponse(model.folder / file)
        message = f"the gateway has no {file[:200]!r} of the model before round {number[:20]!r}"
        raise RequestError(404, "ModelUnknown", message)


def _find_base(task: ParticipantTask, exchange: Path, patch: Patch) -> ModelFiles | None:
    """The model that a patch applies to, unless any of it has been pruned."""
    earlier = replace(task, model=ModelRef(path=patch.base_folder, digest=patch.base))
    try:
        model = find_model(earlier, exchange)
    except FileNotFoundError:
        return None
    return model if all((model.folder / name).is_file() for name in model.sizes) else None


def _find_file(task: ParticipantTask, exchange: Path, number: str, file: str) -> Path | None:
    """The file of an announced patch, unless it has been pruned or has changed its size."""
    for patch in _find_chain(task, exchange):
        if str(patch.round) == number and file in patch.files:
            path = (
                exchange / contract.training_folder(task.training, task.uid) / patch.folder / file
            )
            try:
                is_intact = not path.is_symlink() and path.stat().st_size == patch.files[file]
            except FileNotFoundError:
                return None
            return path if is_intact else None
    return None


def _find_chain(task: ParticipantTask, exchange: Path) -> tuple[Patch, ...]:
    if task.model is None or task.role is Role.OPEN:  # a key holder reads no model
        return ()
    root = exchange / contract.training_folder(task.training, task.uid)
    return _read_chain(root, task.model.path, contract.split_digest(task.model.digest)[0])


@functools.lru_cache(maxsize=64)
def _read_chain(root: Path, model: str, digest: str) -> tuple[Patch, ...]:
    """The patches that lead to a model, read once for all sites. A patch is published before its
    model, so none can appear later; one that is pruned later is missed when a site asks for it."""
    try:
        return tuple(contract.list_patches(root, model, digest)[-MAX_PATCHES:])
    except OSError as error:
        _log.warning("cannot read the patches, so sites download all of %s: %s", model, error)
        return ()
