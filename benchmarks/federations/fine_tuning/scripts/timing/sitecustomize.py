"""Times the steps of fedtrain's recipe, as `with_trl.py` does for the other systems.

Python imports this file at every start, and only the recipe's process does more than look at its
command line. The recipe is not imported early, since that would change how it starts.
"""

import os
import sys
import time
from importlib.machinery import PathFinder, SourceFileLoader


class TimingLoader(SourceFileLoader):
    """Wraps `OrdinaryLoop._take_step` once its module has loaded."""

    def exec_module(self, module):
        super().exec_module(module)
        loop = module.OrdinaryLoop
        take_step = loop._take_step

        def take_timed_step(*arguments):
            began = time.monotonic()
            loss, tokens = take_step(*arguments)
            with open(os.path.join(os.environ["BENCH_FOLDER"], "steps"), "a") as file:
                file.write(f"{time.monotonic() - began} {tokens}\n")
            return loss, tokens

        loop._take_step = take_timed_step


class TimingFinder:
    def find_spec(self, name, path, target=None):
        if name != "fedtrain.recipes.training.ordinary":
            return None
        spec = PathFinder.find_spec(name, path)
        spec.loader = TimingLoader(name, spec.origin)
        return spec


if "fedtrain.recipes.sft" in sys.orig_argv:
    sys.meta_path.insert(0, TimingFinder())
