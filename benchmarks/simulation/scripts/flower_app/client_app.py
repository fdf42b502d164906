"""A client that builds its model in each round, as in Flower's quickstarts."""

import os
import sys

from flwr.app import Array, ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp

sys.path.insert(0, os.environ["BENCH_FOLDER"])
import network

app = ClientApp()


@app.train()
def train(message: Message, context: Context) -> Message:
    model = network.build()
    arrays = network.view_arrays(model)
    for name, received in message.content["arrays"].items():
        arrays[name][:] = received.numpy()
    client = int(context.node_config["partition-id"])
    samples = network.train(model, client, int(message.content["config"]["server-round"]))
    reply = {
        "arrays": ArrayRecord({name: Array(array) for name, array in arrays.items()}),
        "metrics": MetricRecord({"num-examples": samples}),
    }
    return Message(content=RecordDict(reply), reply_to=message)
