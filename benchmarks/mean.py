"""Computes the weighted mean of updates in memory, for comparisons with other frameworks.

The aggregator computes the same sums as `mean_of`, but reads files in pieces and never holds a
whole update.
"""

import math
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

import numpy as np

from fedtrain.aggregation.reduce.sums import create_sum, fixed_point_exponent, to_fp32
from fedtrain.files.layout import Array

PIECE_BYTES = 1 << 20
"""Bytes of each update that are added at once, like `aggregation.round.PIECE` in fp32.

With pieces of 1 MiB, accumulators stay in the processor's caches, and calls are long enough that
threads seldom wait for the GIL.
"""


def mean_of(
    updates: Sequence[Mapping[str, Array]],
    weights: Sequence[float],
    threads: int = 1,
    precision: str = "Float32",
    out: Mapping[str, Array] | None = None,
) -> Mapping[str, Array]:
    """The weighted mean of updates, in fp32. The updates hold fp32, or bf16 as uint16.

    weights: positive numbers, which `mean_of` divides by their sum. out: arrays to write the mean
    into.
    """
    whole = math.fsum(weights)
    coefficients = [weight / whole for weight in weights]
    mean = out or {name: np.empty(array.shape, np.float32) for name, array in updates[0].items()}
    flat = {name: [update[name].reshape(-1) for update in updates] for name in mean}
    exponents = {name: _exponent(flat[name]) if precision == "Exact" else 0 for name in mean}
    pieces = _pieces({name: values[0] for name, values in flat.items()})
    lock = threading.Lock()

    def work() -> None:
        running = create_sum(precision)
        wide = np.empty(PIECE_BYTES // 2, np.float32)
        while True:
            with lock:
                piece = next(pieces, None)
            if piece is None:
                return
            name, start, stop = piece
            room = mean[name].reshape(-1)[start:stop]
            running.start(stop - start, exponents[name], room)
            values = [value[start:stop] for value in flat[name]]
            if values[0].dtype == np.float32:
                running.add_all(values, coefficients)
            else:  # the aggregator also widens encoded updates one at a time
                for value, coefficient in zip(values, coefficients, strict=True):
                    running.add(to_fp32(value, wide), coefficient)
            found = running.result()
            if found is not room:
                np.copyto(room, found)

    with ThreadPoolExecutor(threads) as pool:
        for worker in [pool.submit(work) for _ in range(threads)]:
            worker.result()
    return mean


def _pieces(arrays: Mapping[str, Array]) -> Iterator[tuple[str, int, int]]:
    for name, array in arrays.items():
        step = PIECE_BYTES // array.itemsize
        for start in range(0, array.size, step):
            yield name, start, min(start + step, array.size)


def _exponent(values: Sequence[Array]) -> int:
    room = np.empty(values[0].size, np.float32)
    largest = [np.abs(to_fp32(value, room)).max(initial=0.0) for value in values]
    return fixed_point_exponent(float(max(largest)))
