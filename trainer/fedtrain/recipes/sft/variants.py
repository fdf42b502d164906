"""Chooses the subclasses for `recipe.images`, and imports them late because they need Pillow."""

from typing import TYPE_CHECKING

from fedtrain.errors import ContractError
from fedtrain.recipes.sft.reader import ExampleReader
from fedtrain.recipes.sft.settings import SFTSettings

if TYPE_CHECKING:
    from fedtrain.recipes.sft.recipe import SFT


def choose_reader(usual: type[ExampleReader], settings: SFTSettings) -> type[ExampleReader]:
    if not settings.images:
        return usual
    from fedtrain.recipes.sft.images.reader import ImageReader

    return ImageReader


def choose_recipe(usual: type[SFT], settings: SFTSettings) -> type[SFT]:
    if settings.images:
        from fedtrain.recipes.sft.images.recipe import ImageSFT

        return ImageSFT
    if "images" in dict(settings.columns):
        message = "recipe.data.columns.images is read only with recipe.images; set that too"
        raise ContractError("BadRecipe", message)
    return usual
