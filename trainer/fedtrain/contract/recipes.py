"""The table of recipes, from which their schema, arguments, reference and consent text follow.

A setting travels either as a task's parameter or as an argument of the recipe's command. Images of
0.2.0 ignore a parameter that they do not know, but refuse such an argument. So every setting that
is added is an argument, which is passed only if it is set.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

__all__ = ["RECIPES", "RECIPE_OPTIONS", "RecipeInfo", "RecipeOption"]


@dataclass(frozen=True, slots=True)
class RecipeOption:
    """The argument that carries a setting: a flag, or `--name=` with a text or with JSON."""

    name: str
    kind: Literal["flag", "text", "json"]

    def write(self, value: object) -> list[str]:
        """The words for a setting's value, of which there are none if it is not set."""
        if not value:
            return []
        if self.kind == "flag":
            return [self.name]
        if self.kind == "json":
            value = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
        return [f"{self.name}={value}"]


RECIPE_OPTIONS: Mapping[str, RecipeOption] = {
    "systemPrompt": RecipeOption("--system-prompt", "text"),
    "microBatchSize": RecipeOption("--micro-batch-size", "text"),
}
"""The settings that travel as arguments. All others are parameters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecipeInfo:
    """A row of the table.

    Args:
        module: What `torchrun -m` starts.
        purpose: What the recipe does, for the owner of the data; it completes "The recipe ...".
        columns: The roles that `recipe.data.columns` may name, in groups of which a table uses one.
            `patient` goes with any group.
        settings: The fields of `spec.recipe` that the recipe knows besides `name` and `data`, with
            their defaults.
        learning_rates: The default of `learningRate`, by what is trained: `all` weights or `lora`.
    """

    module: str
    purpose: str
    columns: tuple[tuple[str, ...], ...]
    settings: Mapping[str, Any]
    learning_rates: Mapping[str, float]

    @property
    def roles(self) -> tuple[str, ...]:
        return (*dict.fromkeys(role for group in self.columns for role in group), "patient")

    def choose_learning_rate(self, *, lora: bool) -> float:
        return self.learning_rates["lora" if lora else "all"]


_SHARED_SETTINGS: Mapping[str, Any] = {
    "steps": None,
    "epochs": 1.0,
    "duration": None,
    "batchSize": 8,
    "microBatchSize": None,
    "learningRate": None,
    "schedule": "Constant",
    "warmup": 0.0,
    "maxLength": 1024,
    "gradientCheckpointing": False,
    "fsdp": False,
    "loraAlpha": None,
    "targetModules": None,
}

RECIPES: Mapping[str, RecipeInfo] = {
    "SFT": RecipeInfo(
        module="fedtrain.recipes.sft",
        purpose="teaches a language model to write the answers or texts in your files",
        columns=(("messages",), ("prompt", "completion"), ("text",)),
        settings={**_SHARED_SETTINGS, "systemPrompt": None, "packing": False, "quantization": None},
        learning_rates={"all": 2e-5, "lora": 2e-4},
    ),
}
