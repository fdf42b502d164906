"""Gives a tiny checkpoint the tensor names that the published files of its family have."""

import json
from pathlib import Path

from safetensors.torch import load_file, save_file

_NESTED_TOWERS = ("clip_vision_model", "siglip_vision_model", "siglip2_vision_model")


def use_published_names(folder: Path) -> None:
    """Transformers restores all of them when it saves a new model, except a level in the tower."""
    vision = json.loads((folder / "config.json").read_text()).get("vision_config") or {}
    if vision.get("model_type") not in _NESTED_TOWERS:
        return
    tensors = {}
    for name, tensor in load_file(folder / "model.safetensors").items():
        if "vision_model." not in name:
            name = name.replace("vision_tower.", "vision_tower.vision_model.")
        tensors[name] = tensor.clone()
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
