"""Downloads base models from the gateway, and keeps them for later trainings.

A model arrives in `base/.tmp-<hex>/`, which is renamed once its files have the digest. Only the
data owner removes it.
"""

import hashlib
import json
import shutil
from collections.abc import Collection, Mapping
from pathlib import Path

from fedoperator.api.consent_permissions import HubBaseModel
from fedoperator.protocol.chunks import is_base_file
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites import base_model_files
from fedoperator.sites.agent.models import download
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayError
from fedoperator.sites.records import storage
from fedoperator.sites.records.base_cache import FOLDER, SOURCE_FILE, FileStats, stat_files, subpath
from fedtrain import contract
from fedtrain.common import file_status

_INDEX_LIMIT = 32 * 1024 * 1024


class BaseModelDamaged(GatewayError):
    """The agent has downloaded a base model twice, and neither copy had the offered digest."""


def fetch(
    client: GatewayClient, offer: Offer, files: Mapping[str, int], folder: RunDir
) -> FileStats:
    """Download the offer's base model, resuming if possible; `Listing` has checked `files`.

    Raises BaseModelDamaged, InvalidOffer if the model's index points beyond its own safetensors,
    OSError, GatewayRejected and RequestCancelled.
    """
    base = offer.base
    assert base is not None
    cached = folder.root / subpath(base.digest)
    staging = storage.unfinished_folder(cached)
    stats: FileStats = {}

    def check() -> str:
        nonlocal stats
        stats = stat_files(staging)
        if (found := _compute_digest(staging)) != base.digest:
            return f"the files of {base.hub} have the digest {found}, not {base.digest}"
        _check_index(staging)
        (staging / SOURCE_FILE).write_text(json.dumps(base.to_dict()) + "\n")
        return ""

    sources = download.locate(staging, ("offers", offer.id, "base"), files)
    download.VerifiedDownload(
        what="the base model", staging=staging, files=sources, damaged=BaseModelDamaged
    ).publish(client, cached, check)
    return stats


def verify(base: HubBaseModel, folder: RunDir) -> FileStats | None:
    """Hash the cached model, and return the stats of its files. If it is damaged, remove it and
    return None. Raises OSError if it cannot be removed."""
    cached = folder.root / subpath(base.digest)
    try:
        stats = stat_files(cached)
        is_intact = _compute_digest(cached) == base.digest
    except OSError:  # an unreadable file is as bad as a wrong one
        is_intact = False
    if is_intact:
        return stats
    if file_status.exists(cached):
        shutil.rmtree(cached)
    return None


def remove_abandoned(folder: RunDir, offers: Collection[Offer]) -> None:
    """Delete the unfinished downloads that have expired, unless one of the `offers` needs them."""
    wanted = {Path(subpath(one.base.digest)).name for one in offers if one.base}
    download.remove_abandoned(folder.root / FOLDER, wanted)


def _compute_digest(path: Path) -> str:
    hashes = {}
    for name, one in base_model_files.find_files(path).items():
        with one.open("rb") as file:
            hashes[name] = hashlib.file_digest(file, "sha256").hexdigest()
    return contract.base_digest(hashes)


def _check_index(path: Path) -> None:
    """Raise InvalidOffer unless a sharded model's index names only its own safetensors.

    Transformers opens whatever path the index names, and unpickles it if it has another ending. The
    coordinator could thus pass off a pickle as vocab.txt.
    """
    files = base_model_files.find_files(path)
    if (index := files.get(contract.MODEL_INDEX_FILE)) is None:
        return
    try:
        with index.open("rb") as file:
            shards = set(json.loads(file.read(_INDEX_LIMIT))["weight_map"].values())
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise InvalidOffer(f"base: {index.name} is not an index of shards") from error
    # Some models have all weights in one file beside an index whose shards are not there.
    for shard in map(str, shards):
        if not (is_base_file(shard) and shard.endswith(".safetensors")):
            message = f"base: {index.name} names {shard[:120]!r}, which is not a shard"
            raise InvalidOffer(message)
