"""Reads, hashes and checks the open update files, one unit (a range of a tensor) at a time.

Each byte is read once, so the bytes that are summed are the ones that were hashed and checked. A
thread that finds an invalid update skips only the rest of that update's unit, so thread timing
never changes which updates are rejected.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.sums import Sum, create_sum, to_fp32
from fedtrain.aggregation.storage.tile_hashes import TileHasher
from fedtrain.aggregation.validate.values import InvalidUpdate, abs_max, check_and_sum_squares
from fedtrain.aggregation.work_units import TensorPart, Unit
from fedtrain.files import page_cache
from fedtrain.files.layout import FLOATING, Array, TensorFileError, numpy_dtype
from fedtrain.files.tensorfile import bytes_of, read_exactly


class BufferPool:
    """The working memory of one thread: arrays that it reuses from piece to piece."""

    def __init__(self) -> None:
        self._arrays: dict[str, Array] = {}
        self._sums: dict[str, Sum] = {}

    def get_sum(self, precision: str, name: str = "") -> Sum:
        """This thread's `Sum` for the updates, or for the part `name` of the strategy's state."""
        if name not in self._sums:
            self._sums[name] = create_sum(precision)
        return self._sums[name]

    def array(self, name: str, count: int, dtype: Any = np.float32) -> Array:
        """An array of `count` elements with undefined values."""
        nbytes = count * np.dtype(dtype).itemsize
        if name not in self._arrays or self._arrays[name].size < nbytes:
            self._arrays[name] = np.empty(nbytes, np.uint8)
        array: Array = self._arrays[name][:nbytes].view(dtype)
        return array


@dataclass(frozen=True, slots=True)
class Update:
    """An open update file, with the update's number and each tensor's byte offset."""

    candidate: int
    fd: int
    offsets: tuple[int, ...]

    def read(self, stored: TensorPart, start: int, out: Array) -> None:
        """Fill `out` with elements of the update file's tensor `stored`, beginning at `start`.

        Raises TensorFileError if the file has become shorter.
        """
        read_exactly(self.fd, self._offset(stored, start), bytes_of(out))

    def prefetch(self, stored: TensorPart, start: int, stop: int) -> None:
        """Tell the page cache that elements [start, stop) of a tensor will be read soon."""
        item = numpy_dtype(stored.dtype).itemsize
        page_cache.prefetch(self.fd, self._offset(stored, start), (stop - start) * item)

    def evict(self, stored: TensorPart, start: int, stop: int) -> None:
        """Let the page cache drop elements [start, stop) of a tensor.

        Unflushed updates stay, or Linux would write out data that is deleted a round later anyway.
        """
        item = numpy_dtype(stored.dtype).itemsize
        if stop > start and page_cache.updates_are_flushed():
            page_cache.evict(self.fd, self._offset(stored, start), (stop - start) * item)

    def _offset(self, stored: TensorPart, start: int) -> int:
        return self.offsets[stored.number] + start * numpy_dtype(stored.dtype).itemsize


@dataclass(slots=True)
class UnitReader:
    """Reads, hashes, decodes and checks one unit of all updates, piece by piece.

    Attributes:
        scales: The fp32 factor that clips each update's parameters to the norm bound.
        largest: Whether to measure each update's largest magnitude.
        invalid: The positions in `updates` of those that proved invalid.
        sample: An array (K, n) that receives the first n values of each update's next piece.
    """

    unit: Unit
    updates: Sequence[Update]
    buffers: BufferPool
    findings: ReportBuilder
    scales: Array | None = None
    largest: bool = False
    invalid: set[int] = field(default_factory=set)
    sample: Array | None = None
    _hashers: list[list[TileHasher]] = field(default_factory=list)
    _squares: list[float] = field(default_factory=list)
    _largest: list[float] = field(default_factory=list)

    def __post_init__(self) -> None:
        parts = self.unit.tensor.parts
        self._hashers = [[TileHasher(self.findings.algorithm) for _ in parts] for _ in self.updates]
        self._squares = [0.0] * len(self.updates)
        self._largest = [0.0] * len(self.updates)

    def read_values(
        self, start: int, stop: int, stack: Array | None = None
    ) -> Iterator[tuple[int, Array]]:
        """Yield (position, flat values) for each valid update.

        Each step overwrites the previous values, unless `stack` (n, stop - start) is given: its
        rows then receive the values in turn.
        """
        for position, update in enumerate(self.updates):
            if position in self.invalid:
                continue
            row = None if stack is None else stack[position % len(stack)]
            try:
                value = self._read_update(position, update, start, stop, row)
            except (InvalidUpdate, TensorFileError) as error:
                self.invalid.add(position)
                at = (self.unit.tensor.number, start)
                self.findings.reject(update.candidate, error.reason, str(error), at)
                continue
            if self.sample is not None:
                np.copyto(self.sample[position], value[: self.sample.shape[1]])
            yield position, value

    def finish(self, *others: float) -> None:
        """Record the unit's hashes and measurements, after the whole unit was read.

        others: the largest magnitude of each tensor that will be summed after the updates.
        """
        self.record_hashes()
        largest = [*self._largest, *others] if self.largest else None
        self.findings.add_measurements(
            self.unit.tensor.spec.name, self.unit.start, self.squares, largest
        )

    def record_hashes(self) -> None:
        """Record the unit's hashes, after the whole unit was read."""
        for update, tiles in zip(self.updates, self._hashers, strict=True):
            for stored, running in zip(self.unit.tensor.parts, tiles, strict=True):
                source = str(update.candidate)
                self.findings.add_hashes(source, stored.name, self.unit.start, running.finish())

    @property
    def squares(self) -> list[float]:
        """The unit's sum of squares in each update, or zeros if it is not a parameter."""
        parameter = self.unit.tensor.spec.kind == "parameter"
        return self._squares if parameter else [0.0] * len(self.updates)

    def evict(self) -> None:
        """Drop the unit's bytes from the page cache."""
        unit = self.unit
        for update in self.updates:
            for stored in unit.tensor.parts:
                update.evict(stored, *unit.tensor.part_range(stored, unit.start, unit.stop))

    def _read_update(
        self, position: int, update: Update, start: int, stop: int, row: Array | None
    ) -> Array:
        tensor = self.unit.tensor
        parts = [
            self._read_part(position, update, stored, start, stop, row) for stored in tensor.parts
        ]
        if tensor.spec.dtype not in FLOATING:
            return parts[0]
        value = parts[0]
        if tensor.codec is not None:
            try:
                value = tensor.codec.decode(tuple(parts), stop - start)
            except ValueError as error:
                raise InvalidUpdate(
                    "EncodingInvalid", f"tensor {tensor.spec.name[:80]!a}: {error}"
                ) from None
            value = to_fp32(value, self.buffers.array("wide", stop - start))
        self._squares[position] = check_and_sum_squares(
            value, tensor.spec.name, self._squares[position]
        )
        if self.largest:
            self._largest[position] = max(self._largest[position], abs_max(value))
        scale = np.float32(1)
        if self.scales is not None and tensor.spec.kind == "parameter":
            scale = self.scales[position]
        if row is not None and (value is not row or scale != 1):
            value = np.multiply(value, scale, out=row)
        elif scale != 1:
            value = np.multiply(value, scale, out=self.buffers.array("scaled", value.size))
        return value

    def _read_part(
        self,
        position: int,
        update: Update,
        stored: TensorPart,
        start: int,
        stop: int,
        row: Array | None,
    ) -> Array:
        """Read and hash `stored`'s part with elements [start, stop); prefetch the next part."""
        unit, dtype = self.unit, numpy_dtype(stored.dtype)
        first, last = unit.tensor.part_range(stored, start, stop)
        if row is not None and stored.part is None:
            part = row
        else:
            part = self.buffers.array(f"part {stored.part}", last - first, dtype)
        update.read(stored, first, part)
        if stop < unit.stop:
            ahead = min(unit.stop, stop + stop - start)
            update.prefetch(stored, *unit.tensor.part_range(stored, stop, ahead))
        data = bytes_of(part)
        self._hashers[position][stored.number - unit.tensor.parts[0].number].update(data)
        if stored.dtype == "BOOL" and part.size and int(part.view(np.uint8).max()) > 1:
            raise TensorFileError("NotBoolean", f"{stored.name[:80]!a} holds bytes other than 0, 1")
        return part
