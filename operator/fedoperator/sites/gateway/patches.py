"""Announces and sends the patches that lead to a task's global model, or to a final model.

The listing only says from which earlier models there is a way, and how many bytes it takes.
An agent that holds one of these models then asks for the patches themselves. One that has
only begun to download such a model may finish it, for as long as the aggregator keeps it.
"""

import asyncio
import functools
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from aiohttp import web

from fedoperator.protocol.notices import TrainingNotice
from fedoperator.sites.gateway.errors import RequestError
from fedoperator.sites.gateway.model_files import ModelFiles, find_global_model
from fedoperator.sites.gateway.task_store import TaskStore, get_task
from fedtrain import contract
from fedtrain.common import file_status
from fedtrain.contract import ParticipantTask, Patch, Role

MAX_PATCHES = 64
"""Longest chain that a site is offered. A mostly frozen model can have thousands of patches."""

_log = logging.getLogger(__name__)


def describe_patches(task: ParticipantTask, exchange: Path) -> dict[str, int]:
    """`describe_chain` for the task's model."""
    return describe_chain(_locate_chain(task, exchange)[1])


def describe_chain(chain: Sequence[Patch]) -> dict[str, int]:
    """Folder of an earlier model → bytes of the patches that turn it into the chain's last one."""
    sizes, total = {}, 0
    for patch in reversed(chain):
        sizes[patch.base_folder] = total = total + patch.size
    return sizes


@dataclass(frozen=True, slots=True)
class PatchHandlers:
    """Handles downloads of patches. A site gets only those that lead to a model that it may have.

    `find_result` returns the final model that a request under /v1/trainings names.
    """

    store: TaskStore
    exchange: Path
    find_result: Callable[[web.Request, str], Awaitable[tuple[TrainingNotice, ModelFiles]]]

    async def send_list(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send the descriptors of the patches that follow the model `from`, oldest first. For a
        task, add the sizes of that model's files unless it has been pruned."""
        (root, chain), base = await self._find_chain(request, site), request.query.get("from", "")
        for index, patch in enumerate(chain):
            if patch.base_folder == base:
                is_task = "id" in request.match_info
                model = await asyncio.to_thread(_find_base, root, patch) if is_task else None
                patches = [one.to_dict() for one in chain[index:]]
                files = {} if model is None else dict(model.sizes)
                return web.json_response({"patches": patches, "baseFiles": files})
        raise RequestError(404, "PatchUnknown", f"no patch applies to {base[:200]!r}")

    async def send_file(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the patch of a round, or the bytes in `Range`."""
        root, chain = await self._find_chain(request, site)
        number, file = request.match_info["round"], request.match_info["file"]
        for patch in chain:
            if str(patch.round) == number and file in patch.files:
                path = root / patch.folder / file
                if await asyncio.to_thread(_is_intact, path, patch.files[file]):
                    return web.FileResponse(path)
        # Not 410, because the model is still offered, and the site can take it whole.
        message = f"the gateway has no intact {file[:200]!r} for round {number[:20]!r}"
        raise RequestError(404, "PatchUnknown", message)

    async def send_base_file(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the model that a round's patch applies to, or the bytes in `Range`."""
        root, chain = await self._find_chain(request, site)
        number, file = request.match_info["round"], request.match_info["file"]
        for patch in chain:
            if str(patch.round) == number:
                model = await asyncio.to_thread(_find_base, root, patch)
                if model is not None and file in model.sizes:
                    return model.send(file)
        message = f"the gateway has no {file[:200]!r} of the model before round {number[:20]!r}"
        raise RequestError(404, "ModelUnknown", message)

    async def _find_chain(self, request: web.Request, site: str) -> tuple[Path, tuple[Patch, ...]]:
        """The training's folder, and the patches that lead to the model that a request names."""
        if "id" in request.match_info:
            task = get_task(self.store, site, request.match_info["id"]).offer.task
            return await asyncio.to_thread(_locate_chain, task, self.exchange)
        notice, model = await self.find_result(request, site)
        assert notice.result is not None
        root, name = model.folder.parents[2], "/".join(model.folder.parts[-3:])
        return root, await asyncio.to_thread(read_chain, root, name, notice.result.digest)


def _find_base(root: Path, patch: Patch) -> ModelFiles | None:
    """The model that a patch applies to, unless any of it has been pruned."""
    try:
        model = find_global_model(root / patch.base_folder)
    except FileNotFoundError:
        return None
    return model if all(file_status.is_file(model.folder / name) for name in model.sizes) else None


def _is_intact(path: Path, size: int) -> bool:
    """Whether the file of an announced patch has neither been pruned nor changed its size."""
    try:
        return not file_status.is_symlink(path) and path.stat().st_size == size
    except FileNotFoundError:
        return False


def _locate_chain(task: ParticipantTask, exchange: Path) -> tuple[Path, tuple[Patch, ...]]:
    root = exchange / contract.training_folder(task.training, task.uid)
    if task.model is None or task.role is Role.OPEN:  # a key holder reads no model
        return root, ()
    return root, read_chain(root, task.model.path, contract.split_digest(task.model.digest)[0])


@functools.lru_cache(maxsize=64)
def read_chain(root: Path, model: str, digest: str) -> tuple[Patch, ...]:
    """The patches that lead to a model, read once for all sites. A patch is published before its
    model, so none can appear later; one that is pruned later is missed when a site asks for it."""
    try:
        return tuple(contract.list_patches(root, model, digest)[-MAX_PATCHES:])
    except OSError as error:
        _log.warning("cannot read the patches, so sites download all of %s: %s", model, error)
        return ()
