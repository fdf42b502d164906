"""Reads the open files of all updates, one unit (a range of a tensor) at a time.

The aggregator reads each byte of an update once, so it sums the same bytes that it hashes and
checks. If a thread finds an invalid update, it skips the rest of this update's unit, but reads all
other updates to the end. The speed of the threads therefore does not change which updates are
refused.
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
        return self._arrays[name][:nbytes].view(dtype)


@dataclass(frozen=True, slots=True)
class Update:
    """An update whose file is open for reading. candidate: the update's number in the sorted list
    of candidates. offsets: the position in bytes of each tensor in the update file.
    """

    candidate: int
    fd: int
    offsets: tuple[int, ...]

    def read(self, carrier: TensorPart, start: int, out: Array) -> None:
        """Fill `out` with elements of the update file's tensor `carrier`, beginning at `start`.

        Raises TensorFileError if the file has become shorter.
        """
        read_exactly(self.fd, self._offset(carrier, start), bytes_of(out))

    def prefetch(self, carrier: TensorPart, start: int, stop: int) -> None:
        """Tell the page cache that elements [start, stop) of a tensor will be read soon."""
        item = numpy_dtype(carrier.dtype).itemsize
        page_cache.prefetch(self.fd, self._offset(carrier, start), (stop - start) * item)

    def evict(self, carrier: TensorPart, start: int, stop: int) -> None:
        """Let the page cache drop elements [start, stop) of a tensor.

        If participants do not flush updates, the elements stay: Linux would first write them to the
        disk, although fedtrain deletes the update a round later.
        """
        item = numpy_dtype(carrier.dtype).itemsize
        if stop > start and page_cache.updates_are_flushed():
            page_cache.evict(self.fd, self._offset(carrier, start), (stop - start) * item)

    def _offset(self, carrier: TensorPart, start: int) -> int:
        return self.offsets[carrier.number] + start * numpy_dtype(carrier.dtype).itemsize


@dataclass(slots=True)
class UnitReader:
    """Reads, hashes, decodes and checks one range of a tensor from all updates, piece by piece.

    scales: for each update, the fp32 factor that shortens its parameters to the norm bound, or
    None. largest: whether to measure the largest magnitude in each update. unsound: the positions
    in `updates` of the updates that proved to be invalid. sample: an array (K, n) that receives the
    first n values of the next piece from each of K updates, or None.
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
        carriers = self.unit.tensor.parts
        self._hashers = [
            [TileHasher(self.findings.algorithm) for _ in carriers] for _ in self.updates
        ]
        self._squares = [0.0] * len(self.updates)
        self._largest = [0.0] * len(self.updates)

    def read_values(
        self, start: int, stop: int, stack: Array | None = None
    ) -> Iterator[tuple[int, Array]]:
        """Yield (position, flat values) of each valid update.

        The next step of the iterator overwrites the values, unless there is a `stack`.

        stack: (n, stop - start), an array whose rows receive the values. Update n begins with the
        first row again.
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
            for carrier, running in zip(self.unit.tensor.parts, tiles, strict=True):
                source = str(update.candidate)
                self.findings.add_hashes(source, carrier.name, self.unit.start, running.finish())

    @property
    def squares(self) -> list[float]:
        """For each update, the sum of squares of the unit's values; 0 unless the tensor is a
        parameter.
        """
        parameter = self.unit.tensor.spec.kind == "parameter"
        return self._squares if parameter else [0.0] * len(self.updates)

    def evict(self) -> None:
        """Drop the unit's bytes from the page cache."""
        unit = self.unit
        for update in self.updates:
            for carrier in unit.tensor.parts:
                update.evict(carrier, *unit.tensor.part_range(carrier, unit.start, unit.stop))

    def _read_update(
        self, position: int, update: Update, start: int, stop: int, row: Array | None
    ) -> Array:
        tensor = self.unit.tensor
        parts = [
            self._read_part(position, update, carrier, start, stop, row) for carrier in tensor.parts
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
        carrier: TensorPart,
        start: int,
        stop: int,
        row: Array | None,
    ) -> Array:
        """Read and hash `carrier`'s part with elements [start, stop); prefetch the next part."""
        unit, dtype = self.unit, numpy_dtype(carrier.dtype)
        first, last = unit.tensor.part_range(carrier, start, stop)
        if row is not None and carrier.part is None:
            part = row
        else:
            part = self.buffers.array(f"part {carrier.part}", last - first, dtype)
        update.read(carrier, first, part)
        if stop < unit.stop:
            ahead = min(unit.stop, stop + stop - start)
            update.prefetch(carrier, *unit.tensor.part_range(carrier, stop, ahead))
        data = bytes_of(part)
        self._hashers[position][carrier.number - unit.tensor.parts[0].number].update(data)
        if carrier.dtype == "BOOL" and part.size and int(part.view(np.uint8).max()) > 1:
            raise TensorFileError(
                "NotBoolean", f"{carrier.name[:80]!a} holds bytes other than 0, 1"
            )
        return part
