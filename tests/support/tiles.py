"""Shrinks tiles, the pieces of tensors that fedtrain hashes, so that small models have several
tiles.
"""

import pytest

MODULES = (
    "fedtrain.files.digest",
    "fedtrain.files.tensorfile",
    "fedtrain.aggregation.work_units",
    "fedtrain.aggregation.storage.tile_hashes",
)
"""The modules that import the size of a tile."""


def set_tile_bytes(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    for module in MODULES:
        monkeypatch.setattr(f"{module}.TILE_BYTES", size)
