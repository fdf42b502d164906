"""Measures the updates' norms and inner products, which some strategies need before the sum.

Inner products are computed in fp64 over ranges that depend only on the number of updates, each by a
single thread, so they are the same for any number of threads and shards.
"""

from collections.abc import Sequence

import numpy as np

from fedtrain.aggregation.reduce.passes import Pass
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.update_reader import BufferPool, UnitReader, Update
from fedtrain.aggregation.storage.strategy_state import StrategyState
from fedtrain.aggregation.validate.values import abs_max
from fedtrain.aggregation.work_units import ROW, EncodedTensor, Unit, split_pieces, split_units

FP64_BUFFER_BYTES = 8 * 1024 * 1024
"""Bytes that one thread uses for fp64 copies of the updates' values."""


class MeasurePass(Pass[Unit]):
    """Measures the updates' norms, and their inner products if `products` is true.

    center: name of a tensor in the strategy's state that is measured like an update, or None.
    """

    def __init__(
        self,
        tensors: Sequence[EncodedTensor],
        updates: Sequence[Update],
        findings: ReportBuilder,
        *,
        piece: int,
        products: bool,
        state: StrategyState,
        center: str | None,
    ) -> None:
        super().__init__(split_units(tensors), updates, findings)
        self._products = products
        self._state = state
        self._center = center
        self._rows = len(updates) + (center is not None)
        self._piece = max(ROW, FP64_BUFFER_BYTES // (8 * self._rows)) if products else piece

    def process(self, number: int, unit: Unit, buffers: BufferPool) -> None:
        reader = UnitReader(unit, self.updates, buffers, self.findings, largest=True)
        parameter = unit.tensor.spec.kind == "parameter"
        sums = np.zeros((self._rows, self._rows)) if self._products and parameter else None
        center = 0.0
        for start, stop in split_pieces(unit, self._piece):
            if self.interrupted:
                return
            wide = None
            if sums is not None:
                shape = self._rows, stop - start
                wide = buffers.array("fp64", shape[0] * shape[1], np.float64).reshape(shape)
            for position, value in reader.read_values(start, stop):
                if wide is not None:
                    np.copyto(wide[position], value)
            if wide is not None and sums is not None and not reader.invalid:
                if self._center is not None:
                    slot = buffers.array("center", stop - start)
                    self._state.read(self._center, unit.tensor.spec, start, slot)
                    np.copyto(wide[-1], slot)
                    center = max(center, abs_max(slot))
                sums += wide @ wide.T
        reader.finish(*([] if self._center is None else [center]))
        if self._products:
            self.findings.add_products(number, unit, sums)
