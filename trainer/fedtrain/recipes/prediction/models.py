"""Loads an export with the recipe that trained it, so that it computes as the evaluations did."""

import os
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file

from fedtrain.contract import MODEL_FILE
from fedtrain.errors import ContractError
from fedtrain.export import ADAPTER_FILE
from fedtrain.files import frozen_head
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.recipes.prediction.settings import Settings, read_json
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.text_classification.frozen import FrozenTextClassification
from fedtrain.recipes.text_classification.recipe import TextClassification
from fedtrain.recipes.token_classification.recipe import TokenClassification
from fedtrain.recipes.training.recipe import Recipe

_RECIPES: dict[str, type[Recipe]] = {
    kind.name: kind for kind in (SFT, TextClassification, TokenClassification)
}


def load_recipe(export: Path, settings: Settings, base: str | None, *, bf16: bool) -> Recipe:
    """Raises ValueError if an adapter's base model is missing or is not the training's."""
    kind, args, tuning = _RECIPES[settings.recipe], settings.args, settings.tuning
    if getattr(args, "freeze_base", False):
        frozen = FrozenTextClassification(export, args, tuning, rank=None, bf16=bf16)
        _load_head(frozen, export)
        return frozen
    if tuning.adapter is None:
        return kind(export, args, tuning, rank=None, bf16=bf16)
    config = read_json(export / CONFIG_FILE)
    if base is None and os.path.isdir(named := config.get("base_model_name_or_path") or ""):
        base = named
    folder = frozen_head.find_base(config, base, settings.base_digest)
    frozen_head.list_base_files(folder, settings.base_digest)
    args.evaluate_only = False  # The trained head is the adapter's, not the base model's.
    recipe = kind(folder, args, tuning, rank=config["r"], bf16=bf16)
    _load_adapter(recipe, export)
    return recipe


def _load_head(recipe: FrozenTextClassification, export: Path) -> None:
    """The inverse of `frozen_head.export`."""
    centering, linear = (load_file(export / name / MODEL_FILE) for name in ("3_Dense", "5_Dense"))
    linear["linear.weight"] /= frozen_head.SCALE
    recipe.model.load_state_dict(linear | {"center": -centering["linear.bias"]})


@torch.no_grad()
def _load_adapter(recipe: Recipe, export: Path) -> None:
    import peft  # Other models start sooner.

    trained = load_file(export / ADAPTER_FILE)
    expected = peft.get_peft_model_state_dict(recipe.model, save_embedding_layers=False)
    # PEFT would leave a missing tensor at its random initial value.
    lost = [n for n, one in expected.items() if n not in trained or trained[n].shape != one.shape]
    report: Any = None if lost else peft.set_peft_model_state_dict(recipe.model, trained)
    if odd := lost or report.unexpected_keys:
        raise ContractError("BadModel", f"the adapter does not fit its base model at {min(odd)}")
