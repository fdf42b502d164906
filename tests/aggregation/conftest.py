"""Creates trainings in temporary folders, runs the aggregator on them, and reads the aggregator's
results.
"""

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import pytest

from fedtrain.files.schema import Kind
from tests.support.aggregation.federation import Arrays, Ended, Federation, a_model, run, tensors

__all__ = ["tensors"]  # fixtures


@pytest.fixture(scope="session")
def a_federation() -> Iterator[Callable[..., Federation]]:
    """A function that creates a `Federation` in a new folder; the folders are deleted after the
    tests.
    """
    with tempfile.TemporaryDirectory() as folder:

        def make(
            model: Arrays | None = None, algorithm: str = "sha256", **kinds: Kind
        ) -> Federation:
            root = Path(tempfile.mkdtemp(dir=folder))
            model = a_model() if model is None else model
            return Federation(root, model, kinds, algorithm=algorithm)

        yield make


@pytest.fixture(scope="session")
def run_task() -> Callable[..., Ended]:
    return run


@pytest.fixture
def model() -> dict[str, np.ndarray]:
    return a_model()


@pytest.fixture(scope="session")
def a_delta() -> Callable[..., dict[str, np.ndarray]]:
    """A function that makes an update from a seed: small random deltas for floats, random values
    for other tensors.
    """

    def make(seed: int, model: Arrays | None = None, scale: float = 0.01) -> dict[str, np.ndarray]:
        rng = np.random.default_rng(seed)
        update = {}
        for name, array in (a_model() if model is None else model).items():
            if array.dtype.kind == "f":
                update[name] = (scale * rng.normal(size=array.shape)).astype(array.dtype)
            elif array.dtype.kind == "b":
                update[name] = rng.random(array.shape) < 0.5
            else:
                update[name] = rng.integers(0, 100, array.shape).astype(array.dtype)
        return update

    return make
