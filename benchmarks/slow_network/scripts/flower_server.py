"""Flower's FedAvg as a ServerApp, without evaluation."""

import work
from flwr.app import ArrayRecord, Context
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg

app = ServerApp()


@app.main()
def main(grid: Grid, context: Context) -> None:
    sites, rounds = int(context.run_config["invited"]), int(context.run_config["rounds"])
    strategy = FedAvg(fraction_evaluate=0.0, min_train_nodes=sites, min_available_nodes=sites)
    initial = ArrayRecord(work.Model().state_dict())
    strategy.start(grid=grid, initial_arrays=initial, num_rounds=rounds)
