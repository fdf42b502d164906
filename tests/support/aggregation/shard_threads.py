"""Threads that stand for the processes of a sharded aggregation."""

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from fedtrain.common import fork


@contextlib.contextmanager
def start_shard_threads(count: int) -> Iterator[ThreadPoolExecutor]:
    """Their forks take turns, because filelock, once a test has used it, refuses two at once."""
    lock, fork_process = threading.Lock(), fork.fork_process

    def fork_in_turn() -> int:
        with lock:
            return fork_process()

    with mock.patch.object(fork, "fork_process", fork_in_turn), ThreadPoolExecutor(count) as pool:
        yield pool
