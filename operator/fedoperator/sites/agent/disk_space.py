"""Checks before a task trains whether the site's disk has room for its update.

A task that finds out afterwards has wasted its time and its privacy budget, and would do so again
in each attempt.
"""

import json
import math
import shutil
from collections.abc import Mapping
from typing import Any

from fedoperator.protocol.offers import Offer
from fedoperator.resources.task_result import SITE_DISK_FAILED
from fedoperator.rounds.observed import Problem
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import nofollow, storage
from fedtrain import contract
from fedtrain.common.sizes import format_bytes
from fedtrain.contract import CODECS, ParticipantTask, Role

_SCHEMA_LIMIT = 2**25
_MAX_DIMENSIONS = 16
_MAX_VALUES = 2**50
_ITEM_BYTES = {"F32": 4, "BF16": 2, "I8": 1, "U8": 1}


def find_shortage(folder: RunDir, offer: Offer) -> Problem | None:
    """Why a task whose model is at the site should not start, if its update cannot fit."""
    model = storage.model_folder(folder, offer)
    if offer.task.role is not Role.TRAIN or model is None:
        return None
    output = storage.output_folder(folder, offer)
    if output / offer.receipt_name in nofollow.list_folder(folder.exchange, output):
        return None  # an earlier process has published the update
    try:
        text = nofollow.read_text(folder.exchange, model / contract.SCHEMA_FILE, _SCHEMA_LIMIT)
        needed = estimate_update(json.loads(text), offer.task)
    except OSError, ValueError, KeyError, TypeError, OverflowError, RecursionError:
        return None  # the script reports a damaged model or task, with a better reason
    if needed <= shutil.disk_usage(folder.exchange).free:
        return None
    # The free space is left out, because the agent prints the message again when it changes.
    message = f"{folder.exchange} has no room for an update of {format_bytes(needed)} or more"
    return Problem(reason=SITE_DISK_FAILED, message=f"{message}; it starts once you make room")


def estimate_update(schema: Mapping[str, Any], task: ParticipantTask) -> int:
    """A lower bound for the bytes of the task's update, so that no task waits without need."""
    # With Product, the participant's adapter may have a lower rank than the global one.
    has_own_rank = task.adapters is not None and task.adapters.get("aggregation") == "Product"
    values = sum(
        math.prod(map(int, tensor["shape"][:_MAX_DIMENSIONS]))
        for tensor in schema["tensors"]
        if tensor["kind"] == "parameter" and not (has_own_rank and "lora_" in tensor["name"])
    )
    return int(min(values, _MAX_VALUES) * _bytes_per_value(task.codec))


def _bytes_per_value(codec: Mapping[str, Any] | None) -> float:
    if codec is None:
        return 4.0
    info = CODECS[codec["name"]]
    share = 1.0 if info.fraction is None else min(float(codec.get("fraction", info.fraction)), 1.0)
    return share * _ITEM_BYTES[info.dtype] / info.per_element
