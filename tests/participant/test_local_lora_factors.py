"""LoRA factors that stay with a participant keep their values under the aggregation Product."""

from typing import Any

import numpy as np

from fedtrain.models.adapters import Scaled
from fedtrain.models.choice import weights_of
from fedtrain.participant.own_layers import KeptTensors


def test_a_factor_that_is_not_exchanged_is_restored_without_scaling() -> None:
    model: dict[str, Any] = {"lora_B": np.full((2, 1), 3, np.float32)}
    kept = KeptTensors(Scaled(weights_of(model), {"lora_B": 2.0}), ["lora_B"], "layers")
    kept.as_built()
    model["lora_B"] += 1
    kept.as_built()
    assert model["lora_B"].tolist() == [[3], [3]]
