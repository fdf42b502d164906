"""The memory that `fedtrain plan` expects is what the recipe takes on a simulated GPU."""

import pytest

from benchmarks.gpu_memory.measure import measure_peak
from benchmarks.gpu_memory.rows import Row, describe_model
from fedoperator.forecast.gpu_fit import MARGIN

pytestmark = pytest.mark.gpu


def test_the_estimate_is_near_the_simulated_peak() -> None:
    # Weights, a block's activations and the loss each take a good part of this row's memory, so it
    # also fails if the recipe stops checkpointing activations or computing its loss in pieces.
    row = Row(
        title="a small Llama",
        config=describe_model("llama", 64000, 2048, 8192, 3, 16, num_key_value_heads=4),
        recipe={"maxLength": 2048, "microBatchSize": 4},
        records=4,
    )
    assert row.estimate_peak() == pytest.approx(measure_peak(row).allocated, rel=MARGIN)
