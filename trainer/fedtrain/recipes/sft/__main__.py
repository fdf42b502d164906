"""torchrun -m fedtrain.recipes.sft --lora --files='train.*' --hold-out=0.05"""

from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.training.script import run_recipe

if __name__ == "__main__":
    run_recipe(SFT)
