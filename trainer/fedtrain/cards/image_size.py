"""Applies `recipe.imageSize` to a processor, for the training and for its export alike."""

import json
from collections.abc import Mapping
from pathlib import Path

from fedtrain.cards.export_files import as_dict, read_object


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
    for name, key in (
        ("processor_config.json", "image_processor"),
        ("preprocessor_config.json", ""),
    ):
        config = read_object(export / name)
        own = as_dict(config.get(key)) if key else config
        size = as_dict(own.get("size"))
        if "max_pixels" in own:  # Older files have the areas here, and then these win.
            size = {"shortest_edge": own.get("min_pixels") or 1, "longest_edge": own["max_pixels"]}
        if resized := resize(size, pixels):
            own.pop("min_pixels", None)
            own.pop("max_pixels", None)
            own["size"] = resized
            (export / name).write_text(json.dumps(config, indent=2) + "\n", encoding="utf-8")
