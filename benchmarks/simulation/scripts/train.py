"""The script of fedtrain's participants, whose names end with their numbers."""

import network

from fedtrain import rounds

model = network.build()
for rnd in rounds(model, evaluate=network.evaluate):
    client = int(rnd.participant.removeprefix("client-"))
    rnd.submit(samples=network.train(model, client, rnd.number))
