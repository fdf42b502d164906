"""The settings of TextClassification."""

from dataclasses import dataclass

from fedtrain.recipes.settings import LabelSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassifierSettings(LabelSettings):
    recipe = "TextClassification"

    multi_label: bool
    freeze_base: bool
