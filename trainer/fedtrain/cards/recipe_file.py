"""Writes how a training read its records, so that `fedtrain predict` reads new ones alike."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fedtrain.cards.export_files import describe_export
from fedtrain.cards.image_size import resize_processor
from fedtrain.contract import MANIFEST_FILE, RECIPE_FILE


def write_settings(model: Path, out: Path, settings: Mapping[str, Any] | None) -> None:
    """Write the file into the export of a global model, in place of any that came with it."""
    if settings is None:
        (out / RECIPE_FILE).unlink(missing_ok=True)
        return
    manifest = json.loads((model / MANIFEST_FILE).read_text(encoding="utf-8"))
    document = {**settings, "baseDigest": manifest.get("base_model")}
    (out / RECIPE_FILE).write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")
    if pixels := describe_export(out).get_count("imageSize"):
        resize_processor(out, pixels)
