"""Reads a model's width from its adapter, because the operator sees neither it nor its config."""

import json
import statistics
from pathlib import Path

from fedtrain.contract.paths import SCHEMA_FILE


def report_width(folder: Path) -> dict[str, int]:
    """What the result of a task says about the width of the initial model in `folder`.

    The width is the usual number of inputs of a layer with LoRA, and thus the hidden size. A model
    without LoRA has none. Neither has a damaged one, which the next task that reads it refuses.
    """
    try:
        tensors = json.loads((folder / SCHEMA_FILE).read_bytes())["tensors"]
        inputs = [int(one["shape"][1]) for one in tensors if ".lora_A." in one["name"]]
    except OSError, ValueError, TypeError, LookupError, OverflowError, RecursionError:
        return {}
    return {"width": statistics.median_low(inputs)} if inputs else {}
