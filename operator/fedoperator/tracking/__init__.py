"""Logs a training's rounds to MLflow and TensorBoard, without ever modifying the training.

`run_data` maps a training to a run and each round to a step. `sync` asks the tracker which steps it
has and sends the rest in order, so the sender can be killed and restarted at any point, and no
training waits for it.
"""

WARNING_PREFIX = "tracking: "
"""Prefix of lines about a tracker's problems, by which `fedtrain run` recognizes them."""
