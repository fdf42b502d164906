"""torchrun -m fedtrain.recipes.text_classification --files='train.*' --labels='["yes","no"]'"""

import gc
import sys

from fedtrain.contract import RECIPE_OPTIONS
from fedtrain.recipes.text_classification.frozen import FrozenTextClassification
from fedtrain.recipes.text_classification.recipe import TextClassification
from fedtrain.recipes.training.script import run_recipe

if __name__ == "__main__":
    # The Trainer collects garbage in every round, and searching the libraries' objects for it
    # would take as long as training a head.
    gc.freeze()
    is_frozen = RECIPE_OPTIONS["freezeBase"].name in sys.argv
    run_recipe(FrozenTextClassification if is_frozen else TextClassification)
