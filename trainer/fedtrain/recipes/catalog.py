"""Finds a recipe's parts by its name: `READER` in its `reader.py`, and `RECIPE` in `recipe.py`."""

import importlib
from typing import TYPE_CHECKING, Any

from fedtrain.contract import RECIPES
from fedtrain.recipes.data.reader import Reader

if TYPE_CHECKING:
    from fedtrain.recipes.training.recipe import Recipe


def find_reader(recipe: str) -> type[Reader[Any, Any]]:
    """This imports neither torch nor Transformers."""
    reader: type[Reader[Any, Any]] = _import_part(recipe, "reader").READER
    return reader


def find_recipe(recipe: str) -> "type[Recipe[Any]]":
    kind: type[Recipe[Any]] = _import_part(recipe, "recipe").RECIPE
    return kind


def _import_part(recipe: str, part: str) -> Any:
    return importlib.import_module(f"{RECIPES[recipe].module}.{part}")
