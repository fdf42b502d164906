"""Estimates the memory of a merge that is too large to try; see `fedtrain.hf.merge`."""

import resource
from pathlib import Path

from fedtrain.common.job_log import read_max_rss
from fedtrain.common.limits import read_memory_limit
from fedtrain.hf.merge_method import choose_method


def find_shortage(model: Path, weights: Path) -> tuple[int, int] | None:
    """The bytes that the merge needs and those that it may use, if these are too few. `weights` is
    the folder of the base model, or `model` if that is whole."""
    memory = choose_method(model, weights).memory
    assert memory is not None, "the weights are in safetensors files"
    needed = _measure_libraries() + memory
    limit = read_memory_limit()
    return (needed, limit) if needed > limit else None


def _measure_libraries() -> int:
    return read_max_rss(resource.RUSAGE_SELF)
