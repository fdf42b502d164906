"""Rebuilds a global or final model from an earlier one at the site and the gateway's patches.

Patches only save time. Whatever goes wrong with them, or with the earlier model, which a script can
have changed, the agent downloads the whole model instead.
"""

import contextlib
import functools
import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any

from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.models import download, programs
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import (
    GatewayAway,
    GatewayRejected,
    GatewayUnavailable,
)
from fedoperator.sites.records import nofollow, storage
from fedtrain import contract
from fedtrain.contract import MANIFEST_FILE, Patch, PatchExit, Role

ROUTE_TRIES = 3
"""How often the patches' route may fail while the model's route works."""

_BUSY_STATUSES = (408, 429, 499, 504)  # a smaller range or a later request may get through


class PatchFailed(Exception):
    """The patches or the earlier model are of no use."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PatchPlan:
    """How a site can rebuild the model of an offer.

    Args:
        files: The size of each file of the whole model.
        base: The folder of the earlier model, such as global/3/1.
        size: The bytes of the patches that follow it.
    """

    offer: Offer
    files: Mapping[str, int]
    base: str
    size: int


def choose_patches(task: OfferedTask, kept: Collection[str]) -> PatchPlan | None:
    """The cheapest way to rebuild the task's model from one that the site has `kept`, such as
    global/3/1, or None if it should be downloaded whole."""
    offer = task.offer
    if offer is None or offer.task.role is Role.OPEN or MANIFEST_FILE not in task.files:
        return None
    ways = [(task.patches[base], base) for base in kept if base in task.patches]
    if not ways or min(ways)[0] >= sum(task.files.values()):
        return None
    size, base = min(ways)
    return PatchPlan(offer=offer, files=task.files, base=base, size=size)


def patch_model(client: GatewayClient, folder: RunDir, plan: PatchPlan) -> str:
    """Put a task's model in its place, as `Rebuild.run` does.

    Nobody waits for the model to reach the disk, because it can be fetched again after a power
    failure. `fedtrain.patch` does flush the folder, and with it the mark that says so.
    """
    offer = plan.offer
    assert offer.task.model is not None
    staged = storage.staging_folder(folder, offer)
    rebuild = Rebuild(
        folder=folder,
        route=("offers", offer.id, "model"),
        files=plan.files,
        digest=contract.split_digest(offer.task.model.digest)[0],
        base=storage.training_folder(folder, offer) / plan.base,
        size=plan.size,
        flush=False,
    )
    if not (fault := rebuild.run(client, staged)):
        storage.replace_model(folder, offer, staged)
    return fault


@dataclass(frozen=True, slots=True, kw_only=True)
class Rebuild:
    """How to make the model with `digest`, whose `files` are at /v1/ROUTE, from the site's `base`.

    That takes `size` bytes of patches, or none if `base` is a copy of the model itself. Without
    `flush`, the model counts only until a reboot.
    """

    folder: RunDir
    route: download.Endpoint
    files: Mapping[str, int]
    digest: str
    base: Path
    size: int
    flush: bool = True

    def run(self, client: GatewayClient, target: Path) -> str:
        """Put the verified model in the folder `target`, and return "". If that fails, begin a
        whole download, and return why.

        Raises OSError, RequestCancelled, and GatewayRejected if the model has been withdrawn.
        """
        work, fault = target.with_name(storage.PATCHING_PREFIX + target.name), ""
        root = target.parents[1]  # exchange/ or results/, which no script can replace
        try:
            nofollow.make_folder(root, work)
            self._apply(client, self._list_patches(client), work).rename(target)
        except (PatchFailed, download.ModelDamaged, GatewayRejected, OSError) as error:
            if isinstance(error, GatewayRejected) and error.status == HTTPStatus.GONE:
                raise  # another task may need the same model, and resumes the download
            fault = str(error)
            nofollow.make_folder(root, storage.unfinished_folder(target))
        nofollow.remove(root, work)
        return fault

    def _list_patches(self, client: GatewayClient) -> list[Patch]:
        """Raises PatchFailed, before any patch is downloaded, if the site holds another model under
        the base's name, as it does after the coordinator was restored from a backup."""
        found, name = storage.read_digest(self.folder, self.base), "/".join(self.base.parts[-3:])
        if found == self.digest and not self.size:
            return []
        patches, _ = request_list(client, self.route, name)
        if sum(patch.size for patch in patches) != self.size:
            raise PatchFailed(f"the patches do not have the {self.size} bytes that were announced")
        if found != patches[0].base:
            raise PatchFailed(f"the site's copy of {name} is not the model {patches[0].base}")
        return patches

    def _apply(self, client: GatewayClient, patches: Sequence[Patch], work: Path) -> Path:
        """Fetch and apply the patches, and return the folder of the new model, whose digest
        `fedtrain.patch` has checked."""
        # The process of a killed agent may still be writing, so no folder is used twice.
        rebuilt = work / f"model-{secrets.token_hex(8)}"
        # Without a patch, nothing vouches for the site's schema, so all text files are fetched.
        texts = [MANIFEST_FILE] if patches else [n for n in self.files if ".safetensors" not in n]
        files = dict(download.locate(rebuilt, self.route, {n: self.files[n] for n in texts}))
        folders = [work / str(patch.round) for patch in patches]
        for path, patch in zip(folders, patches, strict=True):
            sizes = {**patch.files, contract.PATCH_DESCRIPTOR: _write_descriptor(path, patch)}
            files |= download.locate(path, (*self.route[:-1], "patches", path.name), sizes)
        retry = functools.partial(retry_unless_blocked, self.route)
        job = download.VerifiedDownload(what="patching", staging=work, files=files, retry=retry)
        with (
            nofollow.open_folder(self.folder.exchange, self.base) as descriptor,
            programs.preload_module(client, "fedtrain.patch.__main__", [descriptor]) as apply,
        ):
            job.fetch(client, spare=sum(self.files.values()))
            options = [f"--digest={self.digest}", f"--base-fd={descriptor}"]
            if not self.flush:
                storage.mark_unflushed(rebuilt)
                options.append("--no-flush")
            code, line = apply([".", *(str(p.absolute()) for p in (rebuilt, *folders)), *options])
        if code != PatchExit.OK:
            raise PatchFailed(line or f"fedtrain.patch ended with {code}")
        return rebuilt


def request_list(
    client: GatewayClient, route: download.Endpoint, base: str
) -> tuple[list[Patch], dict[str, int]]:
    """The patches that lead from the model `base` to the one at `route`, and the size of each of
    the base's files that the gateway still has. Raises PatchFailed and GatewayRejected.

    A proxy that filters by path and does not know the list's route responds as if the gateway were
    away, and so the agent tries the model's route in between.
    """
    for _ in range(ROUTE_TRIES):
        try:
            return _parse_list(client.request("GET", *route[:-1], "patches", query={"from": base}))
        except GatewayUnavailable as error:
            problem = error
        _wait_for_gateway(client, route)
    raise PatchFailed(f"a proxy seems to block /v1/{route[0]}/ID/patches: {problem}")


def retry_unless_blocked(
    route: download.Endpoint, client: GatewayClient, fetch: Callable[[], None]
) -> None:
    """Like `GatewayClient.retry`, but raise PatchFailed if a proxy keeps responding with an error
    to the request for a patch's file, but not to that for the model at `route`."""
    refusals = 0

    def fetch_or_count() -> None:
        nonlocal refusals
        try:
            fetch()
        except (GatewayAway, GatewayRejected) as error:
            is_retried = isinstance(error, GatewayAway) or error.retryable
            if is_retried and error.status and error.status not in _BUSY_STATUSES:
                refusals += 1
                if refusals == ROUTE_TRIES:
                    raise PatchFailed(f"a proxy seems to block a patch: {error}") from error
                _wait_for_gateway(client, route)
            raise

    client.retry(fetch_or_count)


def _wait_for_gateway(client: GatewayClient, route: download.Endpoint) -> None:
    client.retry(lambda: client.request("GET", *route, MANIFEST_FILE))


def _parse_list(document: Any) -> tuple[list[Patch], dict[str, int]]:
    try:
        first, *others = map(Patch.from_dict, document["patches"])
        return [first, *others], {n: int(size) for n, size in document.get("baseFiles", {}).items()}
    except (AttributeError, LookupError, OverflowError, TypeError, ValueError) as error:
        raise PatchFailed(f"the list of patches is invalid: {error}") from error


def _write_descriptor(folder: Path, patch: Patch) -> int:
    """Delete what has arrived of another patch of the same round, and return the size of the new
    descriptor, which is complete and so is never requested."""
    path, text = folder / contract.PATCH_DESCRIPTOR, patch.to_json()
    with contextlib.suppress(OSError, ValueError):
        if nofollow.read_text(folder.parent, path, len(text)) == text:
            return len(text)
    nofollow.remove(folder.parent, folder)
    folder.mkdir()
    return path.write_text(text)
