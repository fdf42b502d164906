"""LoRA factors that stay with a participant keep their values under the aggregation Product."""

from typing import Any

import numpy as np

from fedtrain.models.adapters import ScaledWeights
from fedtrain.models.factory import create_weights
from fedtrain.participant.local_layers import LocalTensors


def test_a_factor_that_is_not_exchanged_is_restored_without_scaling() -> None:
    model: dict[str, Any] = {"lora_B": np.full((2, 1), 3, np.float32)}
    kept = LocalTensors(ScaledWeights(create_weights(model), {"lora_B": 2.0}), ["lora_B"], "layers")
    kept.restore_initial()
    model["lora_B"] += 1
    kept.restore_initial()
    assert model["lora_B"].tolist() == [[3], [3]]
