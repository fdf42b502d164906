"""Times the steps of fedtrain's recipe, as `with_trl.py` does for the other systems.

Python imports this file at every start, and only the recipe's process does more than look at its
command line. The recipe is not imported early, since that would change how it starts.
"""

import os
import sys
import time


class TimingFinder:
    """Wraps `OrdinaryLoop._take_step` once its module has loaded."""

    def find_spec(self, name, path, target=None):
        if name != "fedtrain.recipes.training.private":  # the module that is imported next
            return
        sys.meta_path.remove(self)
        loop = sys.modules["fedtrain.recipes.training.ordinary"].OrdinaryLoop
        take_step = loop._take_step

        def take_timed_step(*arguments):
            began = time.monotonic()
            loss, tokens = take_step(*arguments)
            with open(os.path.join(os.environ["BENCH_FOLDER"], "steps"), "a") as file:
                file.write(f"{time.monotonic() - began} {tokens}\n")
            return loss, tokens

        loop._take_step = take_timed_step


if "fedtrain.recipes.sft" in sys.orig_argv:
    sys.meta_path.insert(0, TimingFinder())
