"""Estimates the memory of a merge that is too large to try; see `fedtrain.hf.merge`."""

import resource
import sys
from pathlib import Path

import peft

from fedtrain.common.limits import read_memory_limit
from fedtrain.contract import SCHEMA_FILE
from fedtrain.files import base_fingerprint
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.files.modelfiles import ModelFiles, open_model
from fedtrain.files.tensorfile import read_text
from fedtrain.hf.merge_plan import plan_merge

_BLOCKS = 200 << 20
"""What a merge in blocks of rows takes beside the libraries."""


def find_shortage(model: Path, weights: Path) -> tuple[int, int] | None:
    """The bytes that the merge needs and those that it may use, if these are too few. `weights` is
    the folder of the base model, or `model` if that is whole."""
    with open_model(weights, links=True) as files:
        whole = 4 * sum(info.count for info in files.tensors.values())
        needed = _measure_libraries() + (_BLOCKS if _merges_in_blocks(model, files) else whole)
    limit = read_memory_limit()
    return (needed, limit) if needed > limit else None


def _measure_libraries() -> int:
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024


def _merges_in_blocks(model: Path, base: ModelFiles) -> bool:
    if not ((model / CONFIG_FILE).exists() and (model / BASE_CONFIG_FILE).exists()):
        return False
    config = peft.PeftConfig.from_pretrained(str(model))
    fingerprint = base_fingerprint.read_from_schema(read_text(model / SCHEMA_FILE)) or {}
    with open_model(model) as adapter:
        return plan_merge(config, adapter, base, fingerprint) is not None
