"""Times the steps of fedtrain's recipe, as `with_trl.py` does for the other systems.

Python imports this file at every start, and only the recipe's process, or its fork server, does
more than look at its command line. The recipe is not imported early, since that would change how it
starts. For a plan in float32, the CPU is made to look like one without bfloat16.
"""

import os
import sys
import time
from importlib.machinery import PathFinder, SourceFileLoader


class TimingLoader(SourceFileLoader):
    """Wraps `OrdinaryLoop._take_step` once its module has loaded."""

    def exec_module(self, module):
        super().exec_module(module)
        if os.environ.get("BENCH_DTYPE") == "float32":
            sys.modules["torch"].cpu._is_avx512_bf16_supported = lambda: False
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
