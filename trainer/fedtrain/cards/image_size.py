"""Applies `recipe.imageSize` to a processor, for the training and for its export alike."""

import json
from collections.abc import Mapping
from pathlib import Path

from fedtrain.cards.export_files import as_dict, read_object

_FILES = (("processor_config.json", "image_processor"), ("preprocessor_config.json", ""))
"""The files that may have the image processor's settings, and the key for them in each."""


def resize(size: Mapping[str, object], pixels: int) -> dict[str, object] | None:
    """An image processor's `size` for images of at most `pixels` a side, or None if it is fixed."""
    given = {name: value for name, value in size.items() if value is not None}
    if given.keys() == {"longest_edge"}:
        return {"longest_edge": pixels}
    shortest = given.get("shortest_edge")
    # Qwen's processors, and those that follow them, give areas these names.
    if "longest_edge" in given and isinstance(shortest, int):
        return {"shortest_edge": min(shortest, pixels**2), "longest_edge": pixels**2}
    return None


def resize_processor(export: Path, pixels: int) -> None:
    """Write the size into the export's processor, so that other programs use it too."""
    for name, key in _FILES:
        config = read_object(export / name)
        own = as_dict(config.get(key)) if key else config
        if resized := resize(_read_size(own), pixels):
            own.pop("min_pixels", None)
            own.pop("max_pixels", None)
            own["size"] = resized
            (export / name).write_text(json.dumps(config, indent=2) + "\n", encoding="utf-8")


def read_token_limit(export: Path) -> int | None:
    """The most tokens for an image, if the export's processor limits its area as Qwen's do."""
    for name, key in _FILES:
        config = read_object(export / name)
        own = as_dict(config.get(key)) if key else config
        area = _read_size(own).get("longest_edge")
        patch, merged = own.get("patch_size"), own.get("merge_size")
        if type(area) is int and type(patch) is int and type(merged) is int and patch * merged:
            return max(1, area // (patch * merged) ** 2)
    return None


def _read_size(own: Mapping[str, object]) -> Mapping[str, object]:
    if own.get("max_pixels"):  # Older files have the areas here, and then these win.
        return {"shortest_edge": own.get("min_pixels") or 1, "longest_edge": own["max_pixels"]}
    return as_dict(own.get("size"))
