"""Runs FedAvg, and scores each global model at the server, until one reaches the target."""

import json
import os
import sys
import time
from pathlib import Path

from flwr.app import Array, ArrayRecord, Context, MetricRecord
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg, Result

sys.path.insert(0, os.environ["BENCH_FOLDER"])
import network
import task

app = ServerApp()


def has_reached_target(number: int, result: Result) -> bool:
    return result.evaluate_metrics_serverapp[number]["accuracy"] >= task.TARGET


@app.main()
def main(grid: Grid, context: Context) -> None:
    model = network.build()
    arrays = network.view_arrays(model)

    def evaluate(_: int, record: ArrayRecord) -> MetricRecord:
        for name, received in record.items():
            arrays[name][:] = received.numpy()
        return MetricRecord(network.evaluate(model))

    strategy = FedAvg(
        fraction_train=task.INVITED / task.CLIENTS,
        fraction_evaluate=0.0,
        min_train_nodes=task.INVITED,
        min_available_nodes=task.CLIENTS,
    )
    result = strategy.start(
        grid=grid,
        initial_arrays=ArrayRecord({name: Array(array) for name, array in arrays.items()}),
        num_rounds=int(context.run_config["rounds"]),
        evaluate_fn=evaluate,
        should_stop=has_reached_target,
    )
    last = max(result.evaluate_metrics_serverapp)
    outcome = {"rounds": last, "accuracy": result.evaluate_metrics_serverapp[last]["accuracy"]}
    folder = Path(os.environ["BENCH_FOLDER"])
    (folder / ".result").write_text(json.dumps(outcome))
    (folder / ".result").rename(folder / "result.json")
    # The CPU time of Ray's workers is lost when they end, so the benchmark must read it first.
    time.sleep(10)
