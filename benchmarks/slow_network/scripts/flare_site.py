"""A site's script for FLARE's client API, which stays in the client's job process."""

import nvflare.client as flare
import work

flare.init()
model = work.Model()
while flare.is_running():
    received = flare.receive()
    if received is None:
        break
    model.load_state_dict(received.params)
    work.train(model.state_dict(), received.current_round + 1)
    flare.send(flare.FLModel(params=model.state_dict(), meta={"NUM_STEPS_CURRENT_ROUND": 1}))
