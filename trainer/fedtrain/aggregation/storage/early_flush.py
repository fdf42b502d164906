"""Flushes files while they are being written, so that their final fsync has little left to do.

Starting the writeback is not enough: a virtual disk may keep all it gets in its host's memory until
the first fsync, which then has to wait for all of it.
"""

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Self

from fedtrain.files.tensorfile import TensorWriter

INTERVAL = 0.1
"""Seconds between two flushes."""

MIN_BYTES = 64 * 1024 * 1024
"""Size of the smallest file that is flushed early; for smaller ones, one fsync is quick enough."""


class EarlyFlush:
    """A thread that keeps flushing the large ones of `files`; call `finish` before closing them."""

    def __init__(self, files: Sequence[TensorWriter]) -> None:
        self._files = [file for file in files if file.size >= MIN_BYTES]
        self._stopped = threading.Event()
        self._pool = ThreadPoolExecutor(1, "flush")

    def __enter__(self) -> Self:
        self._flushing = self._pool.submit(self._flush_until_stopped)
        return self

    def finish(self) -> None:
        """End the thread. Raises the OSError of a failed flush, which Linux reports only once."""
        self._stop()
        self._flushing.result()

    def __exit__(self, *_: object) -> None:
        self._stop()

    def _stop(self) -> None:
        self._stopped.set()
        self._pool.shutdown()

    def _flush_until_stopped(self) -> None:
        while self._files and not self._stopped.wait(INTERVAL):
            for file in self._files:
                file.flush()
