"""Runs ranks as threads of this process, for tests that need no real communication."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any


class Threads:
    """Runs a function on several ranks, which are threads of this process."""

    def __init__(self, world: int) -> None:
        self.world, self.barrier = world, threading.Barrier(world, timeout=10)
        self.said: list[Any] = [None] * world

    def of(self, rank: int) -> Any:
        def gather(mine: Any) -> list[Any]:
            self.said[rank] = mine
            self.barrier.wait()
            told = list(self.said)
            self.barrier.wait()
            return told

        broadcast = lambda value: gather(value)[0]  # noqa: E731
        return SimpleNamespace(rank=rank, world=self.world, gather=gather, broadcast=broadcast)

    def run(self, act: Callable[[Any], Any]) -> list[Any]:
        """Run `act(ranks)` as every rank; return each rank's result or exception, in the order of
        the ranks.
        """

        def guarded(rank: int) -> Any:
            try:
                return act(self.of(rank))
            except Exception as error:
                return error

        with ThreadPoolExecutor(self.world) as pool:
            return list(pool.map(guarded, range(self.world)))
