"""Reads TensorBoard event files with TensorBoard's own reader."""

import warnings
from pathlib import Path
from typing import Any


def read(folder: Path) -> dict[str, list[tuple[int, float | str]]]:
    """The tracked values in a folder of event files, as TensorBoard shows them."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # TensorBoard's dependencies cause warnings
        from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

        found: Any = EventAccumulator(str(folder), size_guidance={"tensors": 0, "scalars": 0})
        found.Reload()
    tags = found.Tags()
    return {
        name: [(event.step, _value(event)) for event in found.Tensors(name)]
        for name in tags["tensors"]
    } | {name: [(e.step, e.value) for e in found.Scalars(name)] for name in tags["scalars"]}


def _value(event: Any) -> float | str:
    if event.tensor_proto.string_val:
        return event.tensor_proto.string_val[0].decode().strip()
    return float(event.tensor_proto.float_val[0])
