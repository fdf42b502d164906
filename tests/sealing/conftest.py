"""Simulates, in one process, a federation whose participants sign and seal their updates."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness.sealed_federation import SealedFederation


@pytest.fixture
def federation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """`federation(names, shapes)` makes a `SealedFederation`."""

    def made(
        names: Sequence[str],
        shapes: Mapping[str, tuple[int, ...]],
        folder: str = "federation",
        **more: Any,
    ) -> Any:
        return SealedFederation(
            folder=tmp_path / folder, patch=monkeypatch, names=names, shapes=shapes, **more
        )

    return made
