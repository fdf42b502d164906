"""Keeps a config from announcing layers for multi-token prediction (MTP) that its files lack.

Checkpoints such as Qwen3.5's and DeepSeek-V3's have these layers for speculative decoding.
Transformers drops their tensors on loading but keeps their count, and llama.cpp then misses them.
"""

import json
import re
from collections.abc import Collection
from typing import Any

from fedtrain.files.model_config import parse_object

_COUNTS = ("mtp_num_hidden_layers", "num_mtp_layers", "num_nextn_predict_layers")


def drop_absent(text: str, tensors: Collection[str]) -> str:
    """The text of a config.json, with a count of 0 MTP layers unless `tensors` names one."""
    config = parse_object(text)
    changed = _reset_counts(config, tensors)
    return text if changed == config else json.dumps(changed, indent=2, sort_keys=True) + "\n"


def _reset_counts(config: dict[str, Any], tensors: Collection[str]) -> dict[str, Any]:
    changed = dict(config)
    for key, value in config.items():
        if isinstance(value, dict):
            changed[key] = _reset_counts(value, tensors)
        elif key in _COUNTS and value and not _has_layers(config, tensors):
            changed[key] = 0
    return changed


def _has_layers(config: dict[str, Any], tensors: Collection[str]) -> bool:
    """They have a name of their own, or the numbers that follow the last ordinary layer."""
    following = re.escape(f"layers.{config.get('num_hidden_layers')}.")
    return any(re.search(rf"(^|\.)mtp|(^|model\.){following}", name) for name in tensors)
