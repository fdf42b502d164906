"""The settings of TokenClassification."""

from dataclasses import dataclass

from fedtrain.recipes.settings import LabelSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class TaggerSettings(LabelSettings):
    recipe = "TokenClassification"
