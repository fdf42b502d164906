"""Runs a pass over the updates on a pool of threads.

Each thread takes one unit at a time: a range of a tensor, or a layer's pair of LoRA factors.
"""

import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import numpy as np

from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.update_reader import BufferPool, Update
from fedtrain.aggregation.shard_report import PassReport
from fedtrain.aggregation.storage.reader import GlobalModel
from fedtrain.aggregation.storage.tile_hashes import TileHasher
from fedtrain.aggregation.work_units import EncodedTensor, Unit, split_units
from fedtrain.files.layout import numpy_dtype
from fedtrain.files.schema import TensorSpec
from fedtrain.files.tensorfile import PIECE_BYTES, TensorWriter, bytes_of


class Pass[J](ABC):
    """A multithreaded pass over `updates`, the accepted updates in participant order."""

    def __init__(self, updates: Sequence[Update], findings: ReportBuilder) -> None:
        self.updates = updates
        self.findings = findings
        self._lock = threading.Lock()
        self._failed = threading.Event()

    @abstractmethod
    def units(self) -> Iterator[J]:
        """The ranges or pairs of tensors that threads read independently of each other."""

    @abstractmethod
    def process(self, number: int, unit: J, buffers: BufferPool) -> None:
        """Read one unit from all updates; `number` is the unit's position among all units."""

    def run(self, threads: int) -> PassReport:
        """Read all units in `threads` threads; return a report on the updates.

        Raises the FedtrainError of a thread, and OSError if the exchange volume fails.
        """
        units = enumerate(self.units())
        with ThreadPoolExecutor(max(1, threads), "pass") as pool:
            workers = [pool.submit(self._run_worker, units) for _ in range(max(1, threads))]
            try:
                for worker in workers:
                    worker.result()
            finally:
                self._failed.set()
        return self.findings.build()

    @property
    def interrupted(self) -> bool:
        """Whether another thread has failed, so that this thread's work is useless."""
        return self._failed.is_set()

    def _run_worker(self, units: Iterator[tuple[int, J]]) -> None:
        buffers = BufferPool()
        try:
            # `check_and_sum_squares` detects overflows itself.
            with np.errstate(over="ignore", invalid="ignore"):
                while not self._failed.is_set():
                    with self._lock:
                        following = next(units, None)
                    if following is None:
                        return
                    self.process(*following, buffers)
        except BaseException:
            self._failed.set()
            raise


class UnitPass(Pass[Unit]):
    """A pass over this shard's `tensors`, one range at a time."""

    def __init__(
        self, tensors: Sequence[EncodedTensor], updates: Sequence[Update], findings: ReportBuilder
    ) -> None:
        super().__init__(updates, findings)
        self.tensors = tensors

    def units(self) -> Iterator[Unit]:
        return split_units(self.tensors)


def copy_frozen(
    specs: Sequence[TensorSpec], base: GlobalModel, model_file: TensorWriter
) -> PassReport:
    """Copy frozen tensors from the current global model to the next, and report their hashes."""
    findings = ReportBuilder(base.algorithm)
    for spec in specs:
        count, tiles = base.file.tensors[spec.name].count, TileHasher(base.algorithm)
        step = PIECE_BYTES // numpy_dtype(spec.dtype).itemsize
        for start in range(0, count, step):
            piece = np.empty(min(step, count - start), numpy_dtype(spec.dtype))
            base.read_into(spec.name, start, piece)
            tiles.update(bytes_of(piece))
            model_file.write(spec.name, start, piece)
        findings.add_hashes("base", spec.name, 0, tiles.finish())
    return findings.build()
