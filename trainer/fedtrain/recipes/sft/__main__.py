"""torchrun -m fedtrain.recipes.sft --lora --files='train.*' --hold-out=0.05"""

from fedtrain.common import installation
from fedtrain.common.short_process import exit_quickly, import_quickly
from fedtrain.files.base_model import start_hashing

if __name__ == "__main__":
    with installation.guard("the recipe"), exit_quickly():
        start_hashing()
        with import_quickly():
            from fedtrain.recipes.sft.recipe import SFT
            from fedtrain.recipes.training.script import run_recipe
        run_recipe(SFT)
