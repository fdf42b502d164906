"""Runs FedAvg on the adapter, and saves the last one."""

import json
import os
import sys
import time

import peft
from flwr.app import ArrayRecord, Context
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg

sys.path.insert(0, os.environ["BENCH_FOLDER"])
from with_trl import FOLDER, PLAN, load_model

app = ServerApp()


@app.main()
def main(grid: Grid, _: Context) -> None:
    model = load_model()
    initial = ArrayRecord(peft.get_peft_model_state_dict(model))
    strategy = FedAvg(fraction_evaluate=0.0, min_available_nodes=PLAN.participants)
    result = strategy.start(grid=grid, initial_arrays=initial, num_rounds=PLAN.rounds)
    peft.set_peft_model_state_dict(model, result.arrays.to_torch_state_dict())
    model.save_pretrained(FOLDER / "adapter")
    (FOLDER / ".result").write_text(json.dumps({"finished": time.time()}))
    (FOLDER / ".result").rename(FOLDER / "result.json")
