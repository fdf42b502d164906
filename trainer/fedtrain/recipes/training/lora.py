"""Adds a LoRA adapter to the base model."""

from typing import Any

from peft import LoraConfig, get_peft_model

from fedtrain.errors import ContractError
from fedtrain.recipes.training.settings import Tuning


def add_lora(model: Any, tuning: Tuning, rank: int, task_type: str, **options: Any) -> Any:
    """Wrap `model` for one of PEFT's task types. Raises ContractError (BadParameter)."""
    names = [f".{name}" for name, _ in model.named_modules()]
    targets: Any = list(tuning.target_modules)
    if targets in ([], ["all-linear"]):
        targets = "all-linear"
    else:
        # PEFT ignores a misspelled name as long as another one matches.
        for target in targets:
            if not any(name.endswith(f".{target}") for name in names):
                message = f"targetModules: the base model has no module {target!r}; remove it"
                raise ContractError("BadParameter", message)
    alpha: Any = tuning.lora_alpha or 2 * rank
    config = LoraConfig(
        r=rank, lora_alpha=alpha, target_modules=targets, task_type=task_type, **options
    )
    return get_peft_model(model, config)
