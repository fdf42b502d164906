"""Collects the hashes, norms and faults that threads find while they read the updates.

The order in which threads add their findings does not change the report.
"""

import threading
from collections.abc import Mapping, Sequence

import numpy as np

from fedtrain.aggregation.shard_report import PassReport, Rejection
from fedtrain.aggregation.work_units import Unit
from fedtrain.files.layout import Array


class ReportBuilder:
    """Collects the findings of all threads in a pass.

    Once `has_rejections` is true, the threads stop writing the next model but keep reading, so that
    one pass finds every invalid update. With `per_tensor`, inner products are kept separately for
    each tensor, so that several shards can add them up later in a fixed order.
    """

    def __init__(self, algorithm: str, *, per_tensor: bool = False) -> None:
        self.algorithm = algorithm
        self._per_tensor = per_tensor
        self._lock = threading.Lock()
        self._rejections: dict[int, Rejection] = {}
        self._hashes: dict[str, dict[str, dict[int, bytes]]] = {}
        self._squares: dict[str, dict[int, Sequence[float]]] = {}
        self._largest: dict[str, dict[int, Sequence[float]]] = {}
        self._alignment: dict[str, dict[int, Sequence[float]]] = {}
        self._residuals: dict[str, tuple[float, float]] = {}
        self._waiting: dict[int, tuple[str, Array | None]] = {}
        self._next = 0
        self._products: dict[str, Array] = {}
        self._tensor: tuple[str, Array] | None = None

    @property
    def has_rejections(self) -> bool:
        """Whether a thread has rejected an update in this pass over the updates."""
        return bool(self._rejections)

    def reject(self, candidate: int, reason: str, message: str, at: tuple[int, int]) -> None:
        """Reject an update. Of several faults, the first in schema order counts."""
        rejection = Rejection(candidate=candidate, reason=reason, sentence=message[:300], at=at)
        with self._lock:
            known = self._rejections.get(candidate)
            if known is None or at < known.at:
                self._rejections[candidate] = rejection

    def add_hashes(self, source: str, tensor: str, start: int, tiles: bytes) -> None:
        """Add the hashes of consecutive tiles, which begin at element `start` of `tensor`."""
        with self._lock:
            self._hashes.setdefault(source, {}).setdefault(tensor, {})[start] = tiles

    def add_measurements(
        self,
        tensor: str,
        start: int,
        squares: Sequence[float],
        largest: Sequence[float] | None = None,
    ) -> None:
        """Add a unit's measurements; see `PassReport.squares` and `PassReport.largest`."""
        with self._lock:
            self._squares.setdefault(tensor, {})[start] = squares
            if largest is not None:
                self._largest.setdefault(tensor, {})[start] = largest

    def add_alignment(self, tensor: str, start: int, sums: Sequence[float]) -> None:
        """Add the sums from which the updates' cosines are computed; see `PassReport.alignment`."""
        with self._lock:
            self._alignment.setdefault(tensor, {})[start] = sums

    def add_residual(self, pair: str, difference: float, whole: float) -> None:
        """Add the norms from `svd.residual_norms` for an adapter pair, named after its factor A."""
        with self._lock:
            self._residuals[pair] = difference, whole

    def add_products(self, number: int, unit: Unit, products: Array | None) -> None:
        """Add a unit's inner products (None unless it is a parameter) in order of `number`."""
        with self._lock:
            self._waiting[number] = unit.tensor.spec.name, products
            while (ready := self._waiting.pop(self._next, None)) is not None:
                self._next += 1
                name, matrix = ready
                if matrix is not None:
                    self._accumulate(name, matrix)

    def build(self) -> PassReport:
        """Build the report. Call this once, after all threads have finished."""
        self._close_tensor()
        return PassReport(
            complete=not self.has_rejections,
            refusals=tuple(self._rejections[candidate] for candidate in sorted(self._rejections)),
            hashes={
                source: {name: b"".join(_in_order(runs)).hex() for name, runs in tensors.items()}
                for source, tensors in self._hashes.items()
            },
            squares=_sum_units(self._squares),
            alignment=_sum_units(self._alignment),
            largest={
                name: tuple(max(column) for column in zip(*_in_order(units), strict=True))
                for name, units in self._largest.items()
            },
            products=self._products,
            residuals=self._residuals,
        )

    def _accumulate(self, name: str, products: Array) -> None:
        if self._tensor is not None and self._tensor[0] == name:
            np.add(self._tensor[1], products, out=self._tensor[1])
            return
        self._close_tensor()
        self._tensor = name, products

    def _close_tensor(self) -> None:
        if self._tensor is None:
            return
        name, products = self._tensor
        key = name if self._per_tensor else ""
        known = self._products.get(key)
        self._products[key] = products if known is None else np.add(known, products, out=known)
        self._tensor = None


def _sum_units(tensors: dict[str, dict[int, Sequence[float]]]) -> dict[str, tuple[float, ...]]:
    return {
        name: tuple(float(sum(column)) for column in zip(*_in_order(units), strict=True))
        for name, units in tensors.items()
    }


def _in_order[T](units: Mapping[int, T]) -> list[T]:
    return [units[start] for start in sorted(units)]
