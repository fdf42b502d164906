"""`python -P watching_agent.py ...`: an agent that watches a script's files like a recipe's.

A real recipe's update would not show which steps have made it.
"""

import runpy
from types import SimpleNamespace

from fedoperator.api.recipe_command import RecipeCommand
from fedoperator.sites.agent import unsent_guard

if __name__ == "__main__":
    command = RecipeCommand((), (("--files", "records.csv"),))
    unsent_guard.RecipeCommand = SimpleNamespace(parse=lambda _: command)
    runpy.run_module("fedoperator.cli", run_name="__main__")
