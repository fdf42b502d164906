"""Writes encoded updates as honest participants do."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from fedtrain.files.layout import dtype_name, plan
from fedtrain.files.tensorfile import TensorWriter


def write_encoded(
    path: Path, update: Mapping[str, np.ndarray], document: Mapping[str, Any]
) -> None:
    """Write an update: parameters encoded by the codec, buffers and integers unchanged."""
    from fedtrain.files import codecs

    codec = codecs.create_codec(document)
    assert codec is not None
    arrays: dict[str, np.ndarray] = {}
    layout = []
    for name, values in update.items():
        if values.dtype.kind != "f" or "running" in name:
            layout.append((name, dtype_name(values), values.shape))
            arrays[name] = values.reshape(-1)
            continue
        parts = codec.parts(values.shape)
        for part, array in zip(parts, codec.encode(values.reshape(-1)), strict=True):
            layout.append((name + part.suffix, part.dtype, part.shape))
            arrays[name + part.suffix] = array
    with TensorWriter(path, plan(layout)) as writer:
        for name, array in arrays.items():
            writer.write(name, 0, array)
