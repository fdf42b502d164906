"""A site's ClientApp for Flower. It runs in a new process each round, so it builds no model."""

import work
from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp

app = ClientApp()


@app.train()
def train(message: Message, context: Context) -> Message:
    tensors = message.content["arrays"].to_torch_state_dict()
    work.train(tensors, int(message.content["config"]["server-round"]))
    reply = {"arrays": ArrayRecord(tensors), "metrics": MetricRecord({"num-examples": 1})}
    return Message(content=RecordDict(reply), reply_to=message)
