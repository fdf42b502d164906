"""Streaming reduction: sums the updates and writes the next global model, one piece at a time.

The updates need not fit in memory. Each thread takes a range of one tensor (a unit), and
`ReducePass.process` works through it in smaller pieces. For each piece, `_combine` adds the updates
in participant order with a `Sum` from `sums`. The strategy's `step` then turns that sum and the
current model (`base`) into the next model; FedAvg simply adds the two. Other strategies also keep
state between rounds, such as momentum, in named slots.

Threads work on separate pieces, so the result does not depend on their number. If an update proves
invalid, the caller repeats the pass without it.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import numpy as np

from fedtrain.aggregation.reduce.passes import Pass
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.step_encoder import REMAINDER, PatchFile, StepEncoder
from fedtrain.aggregation.reduce.sums import Sum
from fedtrain.aggregation.reduce.update_reader import BufferPool, UnitReader, Update
from fedtrain.aggregation.storage.reader import GlobalModel
from fedtrain.aggregation.storage.strategy_state import StrategyState, tensor_name
from fedtrain.aggregation.storage.tile_hashes import TileHasher
from fedtrain.aggregation.work_units import EncodedTensor, Unit, split_pieces, split_units
from fedtrain.errors import ContractError, DataError
from fedtrain.files.layout import Array, numpy_dtype
from fedtrain.files.schema import TensorSpec
from fedtrain.files.tensorfile import TensorWriter, bytes_of
from fedtrain.strategies import Strategy

BATCH_SIZE = 4
"""The number of updates per call of `Sum.add_all`, which reads and writes the sum only once.

A batch is small, so that its pieces can still be in the CPU cache after they have been checked.
"""

COSINE_SAMPLE = 1024
"""The updates' cosines are computed from this many values at the start of each unit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Weighting:
    """The coefficients for the weighted sum of K updates, which are fixed before it begins.

    Attributes:
        coefficients: For parameters, fp64 (K,), or (K+1,) if the strategy adds its `center`.
        buffers: For floating-point buffers, fp64 (K,).
        slots: For each slot that is a sum of updates, fp64 (K+1,); the last is for its old value.
        scales: The factors that clip the updates to the norm bound, fp32 (K,).
        exponents: For the precision "Exact", the e of each tensor's fixed-point scale 2**e.
    """

    coefficients: Array
    buffers: Array
    slots: Mapping[str, Array]
    scales: Array | None
    exponents: Mapping[str, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerStep:
    """The strategy, with the current and the next global model and strategy state."""

    strategy: Strategy
    precision: str
    base: GlobalModel
    state: StrategyState
    model_file: TensorWriter
    state_file: TensorWriter | None
    patch: PatchFile | None = None


class ReducePass(Pass[Unit]):
    """Reads all updates once, sums them, and writes the next global model."""

    def __init__(
        self,
        tensors: Sequence[EncodedTensor],
        updates: Sequence[Update],
        findings: ReportBuilder,
        *,
        piece: int,
        weighting: Weighting,
        server: ServerStep,
    ) -> None:
        super().__init__(split_units(tensors), updates, findings)
        self._piece = piece
        self._weighting = weighting
        self._server = server

    def process(self, number: int, unit: Unit, buffers: BufferPool) -> None:
        """Compute and write one unit of the next global model."""
        server, spec = self._server, unit.tensor.spec
        reader = self._make_reader(unit, buffers)
        base_tiles = TileHasher(self.findings.algorithm)
        slots = sorted(server.state.slots) if spec.kind == "parameter" else []
        slot_tiles = {slot: TileHasher(self.findings.algorithm) for slot in slots}
        encoder = None
        if server.patch is not None and spec.kind == "parameter":
            encoder = StepEncoder(server.patch, unit)
        for start, stop in split_pieces(unit, self._piece):
            if self.interrupted:
                return
            if self.findings.has_rejections:
                # This pass will be repeated, so only look for more invalid updates. Take no sample,
                # because its buffer was made for the previous piece, which may be longer.
                reader.sample = None
                for _ in reader.read_values(start, stop):
                    pass
                continue
            base = buffers.array("base", stop - start, numpy_dtype(spec.dtype))
            server.base.read_into(spec.name, start, base)
            base_tiles.update(bytes_of(base))
            state = {slot: buffers.array(f"slot {slot}", stop - start) for slot in slots}
            for slot, values in state.items():
                server.state.read(slot, spec, start, values)
                slot_tiles[slot].update(bytes_of(values))
            reader.sample = self._sample_buffer(unit, start, stop, buffers)
            combined = self._combine(reader, start, stop, state, buffers)
            if reader.invalid:
                continue
            if reader.sample is not None:
                self._record_alignment(spec.name, start, reader.sample, combined)
            if encoder is not None:
                self._step_and_encode(unit, start, base, combined, state, encoder)
                continue
            if spec.kind == "parameter":
                with _naming_tensor(spec.name):
                    combined = server.strategy.step(base, combined, state)
            elif spec.kind == "buffer":
                np.add(base, combined, out=combined)
            self._write(unit, start, combined, state)
            if server.patch is not None:  # a patch holds buffers and integers uncompressed
                server.patch.file.write(spec.name, start, combined)
        reader.finish()
        reader.evict()
        self.findings.add_hashes("base", spec.name, unit.start, base_tiles.finish())
        for slot, tiles in slot_tiles.items():
            self.findings.add_hashes(
                "state", tensor_name(slot, spec.name), unit.start, tiles.finish()
            )
        if server.patch is not None:
            self._evict_old_values(unit, slots)
        server.model_file.start_writeback(spec.name, unit.start, unit.stop)
        if server.state_file is not None:
            for slot in slots:
                server.state_file.start_writeback(
                    tensor_name(slot, spec.name), unit.start, unit.stop
                )

    def _evict_old_values(self, unit: Unit, slots: Sequence[str]) -> None:
        """Drop the unit's old model and state from the page cache, since sites fetch patches.

        The next unit's writes reuse these pages, which is much faster than taking pages that have
        long been free: a virtual machine must first get those back from its host.
        """
        spec = unit.tensor.spec
        self._server.base.file.evict(spec.name, unit.start, unit.stop)
        for slot in slots:
            self._server.state.evict(slot, spec, unit.start, unit.stop)

    def _step_and_encode(
        self,
        unit: Unit,
        start: int,
        base: Array,
        delta: Array,
        state: dict[str, Array],
        encoder: StepEncoder,
    ) -> None:
        """Take the strategy's step on a piece, and compress it into the patch that sites download.

        The model moves only by the compressed step, so that sites can rebuild it exactly. What the
        compression loses is kept as the remainder, and added to the next round's step.
        """
        name, remainder = unit.tensor.spec.name, state.pop(REMAINDER)
        with _naming_tensor(name):  # the strategy may overwrite its base
            target = self._server.strategy.step(base.copy(), delta, state)
        self._write_state(name, start, state)
        step = np.add(np.subtract(target, base, out=target), remainder, out=remainder)
        check_finite(step, name)
        start, model, remainder = encoder.encode(base, step)
        self._write(unit, start, model, {REMAINDER: remainder})

    def _make_reader(self, unit: Unit, buffers: BufferPool) -> UnitReader:
        return UnitReader(unit, self.updates, buffers, self.findings, self._weighting.scales)

    def _sample_buffer(
        self, unit: Unit, start: int, stop: int, buffers: BufferPool
    ) -> Array | None:
        """An array for the sampled values from which the updates' cosines are computed, or None.

        A cosine of all values would need a second pass over the updates.
        """
        count = min(stop, unit.start + COSINE_SAMPLE) - start
        if count <= 0 or unit.tensor.spec.kind != "parameter":
            return None
        shape = len(self.updates), count
        return buffers.array("sample", shape[0] * shape[1]).reshape(shape)

    def _record_alignment(self, name: str, start: int, sample: Array, combined: Array) -> None:
        """Record the inner products for the cosine between each update and the combined one."""
        wide, whole = sample.astype(np.float64), combined[: sample.shape[1]].astype(np.float64)
        products, squares = np.einsum("ij,j->i", wide, whole), np.einsum("ij,ij->i", wide, wide)
        sums = [*products.tolist(), *squares.tolist(), float(np.einsum("i,i->", whole, whole))]
        self.findings.add_alignment(name, start, sums)

    def _combine(
        self,
        reader: UnitReader,
        start: int,
        stop: int,
        state: Mapping[str, Array],
        buffers: BufferPool,
    ) -> Array:
        """Combine one piece of all updates. The result is meaningless if one is invalid.

        FedAvg needs only `total`. `sums` and `center` are for strategies that keep state.
        """
        spec = reader.unit.tensor.spec
        if spec.kind == "integer":
            return _elementwise_max(reader, start, stop, buffers)
        if self._server.strategy.coordinatewise:
            return self._combine_coordinatewise(reader, start, stop, buffers)
        weighting = self._weighting
        is_parameter = spec.kind == "parameter"
        weights = weighting.coefficients if is_parameter else weighting.buffers
        size = stop - start
        exponent = weighting.exponents.get(spec.name, 0)
        total = buffers.get_sum(self._server.precision)
        total.start(size, exponent)
        sums = self._start_slot_sums(spec, size, buffers)
        for group in _read_batches(reader, start, stop, buffers):
            counted = [(position, value) for position, value in group if weights[position]]
            _add_batch(total, counted, weights)  # FedAvg's sum: total += weight * update
            for slot, running in sums.items():
                _add_batch(running, group, weighting.slots[slot])
        # After the weights of the updates comes that of the strategy's own state.
        for slot, running in sums.items():
            state_weight = float(weighting.slots[slot][-1])
            running.add(state[slot], state_weight)
            np.copyto(state[slot], running.result())
        center = self._server.strategy.center
        if center is not None and is_parameter:
            center_weight = float(weights[-1])
            if center_weight:
                total.add(state[center], center_weight)
        return total.result()

    def _start_slot_sums(self, spec: TensorSpec, count: int, buffers: BufferPool) -> dict[str, Sum]:
        """An empty `Sum` for each part of the strategy's state that is a sum of updates."""
        sums = {}
        for slot in self._weighting.slots if spec.kind == "parameter" else ():
            sums[slot] = buffers.get_sum(self._server.precision, slot)
            sums[slot].start(count)
        return sums

    def _combine_coordinatewise(
        self, reader: UnitReader, start: int, stop: int, buffers: BufferPool
    ) -> Array:
        shape = len(self.updates), stop - start
        stack = buffers.array("stack", shape[0] * shape[1]).reshape(shape)
        for _ in reader.read_values(start, stop, stack):
            pass
        combined: Array = stack[0]
        if not reader.invalid:
            with _naming_tensor(reader.unit.tensor.spec.name):
                combined = self._server.strategy.combine(stack, self._weighting.coefficients)
        return combined

    def _write(self, unit: Unit, start: int, piece: Array, state: Mapping[str, Array]) -> None:
        spec = unit.tensor.spec
        if spec.kind != "integer":
            check_finite(piece, spec.name)
        self._server.model_file.write(spec.name, start, piece)
        self._write_state(spec.name, start, state)

    def _write_state(self, parameter: str, start: int, state: Mapping[str, Array]) -> None:
        for slot, values in state.items():
            name = tensor_name(slot, parameter)
            check_finite(values, name)
            assert self._server.state_file is not None, "a strategy with slots has a state file"
            self._server.state_file.write(name, start, values)


def _read_batches(
    reader: UnitReader, start: int, stop: int, buffers: BufferPool
) -> Iterator[list[tuple[int, Array]]]:
    """Yield lists of up to `BATCH_SIZE` valid updates, each as (position, values).

    Encoded updates come one at a time, because keeping their decoded values would need a copy.
    After an invalid update, values in a list may be overwritten, but then the sum is discarded.
    """
    if reader.unit.tensor.codec is not None:
        for one in reader.read_values(start, stop):
            yield [one]
        return
    rows = buffers.array("rows", BATCH_SIZE * (stop - start)).reshape(BATCH_SIZE, stop - start)
    group: list[tuple[int, Array]] = []
    for one in reader.read_values(start, stop, rows):
        group.append(one)
        if one[0] % BATCH_SIZE == BATCH_SIZE - 1:
            yield group
            group = []
    if group:
        yield group


def _add_batch(total: Sum, group: Sequence[tuple[int, Array]], weights: Array) -> None:
    values = [value for _, value in group]
    total.add_all(values, [float(weights[position]) for position, _ in group])


def _elementwise_max(reader: UnitReader, start: int, stop: int, buffers: BufferPool) -> Array:
    highest: Array | None = None
    for _, value in reader.read_values(start, stop):
        if highest is None:
            highest = buffers.array("highest", value.size, value.dtype)
            np.copyto(highest, value)
        else:
            np.maximum(highest, value, out=highest)
    return np.empty(0) if highest is None else highest


def check_finite(piece: Array, name: str) -> None:
    """Raise DataError (ModelNotFinite) unless a piece of the next model is finite."""
    # A finite sum is a quick proof, but an infinite one may only have overflowed.
    if not np.isfinite(piece.sum()) and not np.isfinite(piece).all():
        raise DataError("ModelNotFinite", f"tensor {name[:80]!a} of the next model is not finite")


@contextmanager
def _naming_tensor(name: str) -> Iterator[None]:
    """Add the tensor's name to the error of a custom strategy, which only sees nameless pieces."""
    try:
        yield
    except ContractError as error:
        raise ContractError(error.reason, f"tensor {name[:80]!a}: {error}") from error
