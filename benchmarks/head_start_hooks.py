"""The `sitecustomize` of `benchmarks.head_start`: it slows the exchange and times the steps.

Each aggregation first sleeps for BENCH_DELAY seconds, in place of the transfers of a large model.
Each participant notes its steps and submissions in BENCH_NOTES.
"""

import json
import os
import sys
import time
from typing import Any

WORDS = [word for word in sys.orig_argv if word != "fedtrain.fork_server"]
MODULE = WORDS[WORDS.index("-m") + 1] if "-m" in WORDS else ""


def time_calls(owner: type, method: str) -> None:
    inner = getattr(owner, method)

    def outer(*arguments: Any, **options: Any) -> Any:
        began = time.time()
        result = inner(*arguments, **options)
        name = json.loads(os.environ["FEDTRAIN_TASK"])["participant"]
        with open(os.environ["BENCH_NOTES"], "a") as file:
            file.write(json.dumps([name, method, began, time.time()]) + "\n")
        return result

    setattr(owner, method, outer)


if MODULE == "fedtrain.aggregation":
    from fedtrain.aggregation import engine

    aggregate = engine.aggregate

    def aggregate_later(*arguments: Any, **options: Any) -> Any:
        time.sleep(float(os.environ["BENCH_DELAY"]))
        return aggregate(*arguments, **options)

    engine.aggregate = aggregate_later
elif MODULE == "fedtrain.recipes.sft":
    from fedtrain.participant.round import Round
    from fedtrain.recipes.training.ordinary import OrdinaryLoop

    time_calls(OrdinaryLoop, "_take_step")
    time_calls(Round, "submit")
