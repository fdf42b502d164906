"""torchrun -m fedtrain.recipes.text_classification --files='train.*' --labels='["yes","no"]'"""

import sys

from fedtrain.common import installation
from fedtrain.common.short_process import exit_quickly, import_quickly
from fedtrain.contract import RECIPE_OPTIONS

if __name__ == "__main__":
    with installation.guard("the recipe"), exit_quickly():
        with import_quickly():
            from fedtrain.recipes.text_classification.frozen import FrozenTextClassification
            from fedtrain.recipes.text_classification.recipe import TextClassification
            from fedtrain.recipes.training.script import run_recipe
        is_frozen = RECIPE_OPTIONS["freezeBase"].name in sys.argv
        run_recipe(FrozenTextClassification if is_frozen else TextClassification)
