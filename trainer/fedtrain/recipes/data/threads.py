"""Works on images in several threads, which helps because Pillow and BLAKE3 release the GIL."""

import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from fedtrain.common.limits import count_usable_cpus

_MAX_THREADS = 8
"""Each may hold a decoded image of some hundred megabytes."""
BATCH_SIZE = 64
"""Enough items at a time to keep the threads busy."""


def map_in_threads[T, Result](work: Callable[[T], Result], items: Sequence[T]) -> list[Result]:
    """The results in the order of `items`. The ranks of a node share its cores."""
    cores = count_usable_cpus() // int(os.environ.get("LOCAL_WORLD_SIZE", "1"))
    threads = min(cores, len(items), _MAX_THREADS)
    if threads < 2:
        return list(map(work, items))
    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(work, items))
