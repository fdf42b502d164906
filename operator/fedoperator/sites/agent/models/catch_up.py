"""Finishes the download of an earlier round's model, from which patches lead to the task's model.

Otherwise a site whose download takes longer than a round would start over with every new model,
and never take part.
"""

import functools
from dataclasses import dataclass, replace
from http import HTTPStatus

from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import InvalidOffer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.models import download, patches
from fedoperator.sites.agent.models.unfinished_downloads import Download
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayRejected
from fedoperator.sites.records import nofollow, storage
from fedtrain.contract import ModelRef


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why a site starts over. `reason` is fixed text for both ends; `detail` stays at the site."""

    reason: str
    detail: str = ""


NO_PATCHES = Obstacle(
    "no patches follow the model that it had begun; raise spec.quorum.deadline, or train with "
    "spec.compression.download"
)
TOO_FAR_BEHIND = Obstacle(
    "patching the model that it had begun would take longer; raise spec.quorum.deadline"
)
MODEL_GONE = Obstacle(
    "the coordinator no longer offers the model that it had begun; raise spec.keep.last or "
    "spec.quorum.deadline"
)
_FAILED = "it could not finish the model that it had begun; see the site's log for details"


def find_obstacle(task: OfferedTask, begun: Download, arrived: int) -> Obstacle | None:
    """Why finishing a download, of which some bytes have `arrived`, would not help the task."""
    if not task.patches:
        return NO_PATCHES
    return None if task.patches.get(begun.model, arrived) < arrived else TOO_FAR_BEHIND


def finish_model(
    client: GatewayClient, folder: RunDir, task: OfferedTask, begun: Download
) -> Obstacle | None:
    """Put the verified earlier model in its place. If that fails, delete it and return why.

    Raises OSError, RequestCancelled, and GatewayRejected if the task has been withdrawn.
    """
    try:
        obstacle = _fetch_rest(client, folder, task, begun)
    except GatewayRejected as error:
        if error.status == HTTPStatus.GONE:
            raise  # the next round's task resumes the download
        is_pruned = error.reason in ("ModelUnknown", "PatchUnknown")
        obstacle = MODEL_GONE if is_pruned else Obstacle(_FAILED, str(error))
    except (patches.PatchFailed, download.ModelDamaged, InvalidOffer) as error:
        obstacle = Obstacle(_FAILED, str(error))
    nofollow.remove(folder.exchange, begun.path)
    return obstacle


def _fetch_rest(
    client: GatewayClient, folder: RunDir, task: OfferedTask, begun: Download
) -> Obstacle | None:
    offer = task.offer
    assert offer is not None
    route = "offers", offer.id, "model"
    (first, *_), files = patches.request_list(client, route, begun.model)
    if not files:  # the model has been pruned, or the gateway is too old to send it
        return MODEL_GONE
    model = ModelRef(path=begun.model, digest=first.base)
    earlier = replace(offer, task=replace(offer.task, model=model))
    staged = storage.staging_folder(folder, earlier)
    base = "offers", offer.id, "patches", str(first.round), "base"
    retry = functools.partial(patches.retry_unless_blocked, route)
    download.fetch_model(client, base, files, staged, first.base, retry)
    storage.replace_model(folder, earlier, staged)
    return None
