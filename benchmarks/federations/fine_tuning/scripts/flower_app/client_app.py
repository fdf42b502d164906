"""A participant that loads its model and builds its trainer in each round, as in FlowerTune."""

import functools
import os
import sys

import peft
from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp

sys.path.insert(0, os.environ["BENCH_FOLDER"])
import with_trl
from with_trl import PLAN

app = ClientApp()
load_records = functools.cache(with_trl.load_records)


@app.train()
def train(message: Message, context: Context) -> Message:
    part = int(context.node_config["partition-id"])
    # A new trainer would draw the same records in every round, so it gets only this round's.
    number = int(message.content["config"]["server-round"])
    records = load_records(part).shard(PLAN.rounds, number - 1)
    model = with_trl.load_model()
    peft.set_peft_model_state_dict(model, message.content["arrays"].to_torch_state_dict())
    with_trl.build_trainer(model, records, part, steps=PLAN.steps).train()
    reply = {
        "arrays": ArrayRecord(peft.get_peft_model_state_dict(model)),
        "metrics": MetricRecord({"num-examples": len(records)}),
    }
    return Message(content=RecordDict(reply), reply_to=message)
