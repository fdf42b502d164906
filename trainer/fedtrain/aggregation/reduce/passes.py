"""Runs a pass over the updates on a pool of threads.

Each thread takes one unit at a time: a range of a tensor, or a layer's pair of LoRA factors.
"""

import threading
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

import numpy as np

from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.update_reader import BufferPool, Update
from fedtrain.aggregation.shard_report import PassReport


class Pass[J](ABC):
    """A multithreaded pass over `updates`, the accepted updates in participant order.

    `units` are the ranges or pairs of tensors that threads read independently of each other.
    """

    def __init__(
        self, units: Iterable[J], updates: Sequence[Update], findings: ReportBuilder
    ) -> None:
        self._units = enumerate(units)
        self.updates = updates
        self.findings = findings
        self._lock = threading.Lock()
        self._failed = threading.Event()

    @abstractmethod
    def process(self, number: int, unit: J, buffers: BufferPool) -> None:
        """Read one unit from all updates; `number` is the unit's position among all units."""

    def run(self, threads: int) -> PassReport:
        """Read all units in `threads` threads; return a report on the updates.

        Raises the FedtrainError of a thread, and OSError if the exchange volume fails.
        """
        with ThreadPoolExecutor(max(1, threads), "pass") as pool:
            workers = [pool.submit(self._run_worker) for _ in range(max(1, threads))]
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

    def _run_worker(self) -> None:
        buffers = BufferPool()
        try:
            # `check_and_sum_squares` detects overflows itself.
            with np.errstate(over="ignore", invalid="ignore"):
                while not self._failed.is_set():
                    with self._lock:
                        following = next(self._units, None)
                    if following is None:
                        return
                    self.process(*following, buffers)
        except BaseException:
            self._failed.set()
            raise
