"""Averages updates in memory with the public classes of Flower, FLARE and torch.

`installed()` installs Flower and FLARE into a cached folder, in the versions of
benchmarks/requirements.txt. The name of the cached folder contains a hash of requirements.txt and
of Python's version.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

Array = np.ndarray[Any, Any]
Mean = Callable[[], Mapping[str, Any]]
"""A function that averages updates, and whose time the benchmark measures. It returns the name of
each tensor → the mean, in numpy or torch.
"""

REQUIREMENTS = Path(__file__).parent / "requirements.txt"


def installed() -> str:
    """Install Flower and FLARE if necessary, and append their folder to sys.path."""
    key = hashlib.sha256(sys.version.encode() + REQUIREMENTS.read_bytes()).hexdigest()[:16]
    cache = Path(os.environ.get("FEDTRAIN_CACHE") or "~/.cache/fedtrain").expanduser()
    folder = cache / f"peers-{key}"
    cache.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:  # two tests may install Flower at once
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            making = cache / f"peers-{key}.new"
            shutil.rmtree(making, ignore_errors=True)
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
            where = ["--no-deps", "--target", str(making), "-r", str(REQUIREMENTS)]
            subprocess.run([*pip, *where], check=True)
            making.rename(folder)
    if str(folder) not in sys.path:
        sys.path.append(str(folder))
    os.environ.setdefault("FLWR_TELEMETRY_ENABLED", "0")
    return str(folder)


def flower(updates: Sequence[Mapping[str, Array]], weights: Sequence[int]) -> Mean:
    """Average updates with Flower 1.47. The time to create Flower's records does not count, as if
    all replies had arrived.
    """
    from flwr.app import Array as FlowerArray
    from flwr.app import ArrayRecord, MetricRecord, RecordDict
    from flwr.serverapp.strategy.strategy_utils import aggregate_arrayrecords

    records = [
        RecordDict(
            {
                "arrays": ArrayRecord({name: FlowerArray(a) for name, a in update.items()}),
                "metrics": MetricRecord({"num-examples": weight}),
            }
        )
        for update, weight in zip(updates, weights, strict=True)
    ]

    return lambda: aggregate_arrayrecords(records, "num-examples")


def flare(updates: Sequence[Mapping[str, Array]], weights: Sequence[int]) -> Mean:
    """Average updates with FLARE 2.9. The updates are torch tensors, which FLARE sums in place; it
    would copy numpy arrays.
    """
    from nvflare.app_common.aggregators.weighted_aggregation_helper import (
        WeightedAggregationHelper,
    )

    tensors = [as_torch(update) for update in updates]

    def mean() -> Mapping[str, Any]:
        helper = WeightedAggregationHelper()
        for number, (update, weight) in enumerate(zip(tensors, weights, strict=True)):
            helper.add(update, weight, f"site-{number}", 0)
        found: Mapping[str, Any] = helper.get_result()
        return found

    return mean


def torch_loop(updates: Sequence[Mapping[str, Array]], weights: Sequence[int]) -> Mean:
    """Average updates with a plain torch loop: one fp32 accumulator per tensor, and `add_` for each
    update.
    """
    import torch

    tensors = [as_torch(update) for update in updates]
    whole = sum(weights)

    def mean() -> Mapping[str, Any]:
        found = {name: torch.zeros(t.shape) for name, t in tensors[0].items()}
        for update, weight in zip(tensors, weights, strict=True):
            for name, tensor in update.items():
                found[name].add_(tensor.float(), alpha=weight / whole)
        return found

    return mean


def as_torch(update: Mapping[str, Array]) -> dict[str, Any]:
    """Turn an update's arrays into torch tensors with the same memory; uint16 arrays hold the bits
    of bf16.
    """
    import torch

    return {
        name: torch.from_numpy(array.view(np.int16)).view(torch.bfloat16)
        if array.dtype == np.uint16
        else torch.from_numpy(array)
        for name, array in update.items()
    }


def as_numpy(tensor: Any) -> Array:
    """The fp32 array of a tensor in a framework's result; `np.asarray` converts Flower's arrays."""
    if hasattr(tensor, "detach"):
        tensor = tensor.float()
    return np.asarray(tensor.numpy() if hasattr(tensor, "numpy") else tensor)
