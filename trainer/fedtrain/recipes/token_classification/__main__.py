"""torchrun -m fedtrain.recipes.token_classification --labels='["disease"]' --files='train.*'"""

from fedtrain.recipes.token_classification.recipe import TokenClassification
from fedtrain.recipes.training.script import run_recipe

if __name__ == "__main__":
    run_recipe(TokenClassification)
