"""The settings that the benchmark compares."""

import importlib.util
from collections.abc import Mapping
from typing import Any

NO_INPUT_CASTS = "disable_input_dtype_casting"
"""Among TRL's fields, it turns on PEFT's helper of this name. fedtrain skips the same casts."""
_BEST = {
    "padding_free": True,
    "gradient_checkpointing": False,
    "max_length": None,
    NO_INPUT_CASTS: True,
}
ROWS: dict[str, tuple[str, str, Mapping[str, Any]]] = {
    "default": ("fedtrain", "default", {}),
    "trl-best": ("TRL", "padding-free, activations kept, no input casts", _BEST),
    "liger": (
        "TRL",
        "padding-free, activations kept, Liger's kernels",
        _BEST | {"use_liger_kernel": True},
    ),
    "trl-default": ("TRL", "default", {}),
    "unsloth": ("Unsloth", "activations kept", {"gradient_checkpointing": False, "bf16": True}),
    "recompute": ("fedtrain", "`gradientCheckpointing: true`", {"gradientCheckpointing": True}),
    "padded": ("fedtrain", "`microBatchSize: 4`", {"microBatchSize": 4}),
}
"""Each row's system, its title, and its fields of `spec.recipe` or of `SFTConfig`."""
USUAL_ROWS = "default", "trl-best", "trl-default"
PACKAGES = {"liger": "liger_kernel", "unsloth": "unsloth"}
"""The rows that need a further package, and a real GPU for its Triton kernels."""
WITHOUT_FLASH_ATTN = "TRL runs with torch's varlen_attn in place of flash-attn."


def list_installed_rows() -> list[str]:
    return [name for name, package in PACKAGES.items() if importlib.util.find_spec(package)]


def describe_row(name: str) -> str:
    system, title, _ = ROWS[name]
    return f"{system}, {title}"
