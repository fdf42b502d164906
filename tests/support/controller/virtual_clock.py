"""An asyncio event loop whose clock jumps ahead when all tasks wait: a test of hours takes
milliseconds.
"""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any


class _Sleepless(selectors.DefaultSelector):  # type: ignore[misc, valid-type]
    """A selector that moves the loop's clock instead of sleeping."""

    loop: FastLoop

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "all tasks wait, and no timer will wake them"
        self.loop.now += max(timeout, 0.0)
        return super().select(0)


class FastLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self.now = 0.0
        selector = _Sleepless()
        selector.loop = self
        super().__init__(selector)

    def time(self) -> float:
        return self.now


def run(main: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine like `asyncio.run`, but on a FastLoop, whose clock jumps ahead."""
    with asyncio.Runner(loop_factory=FastLoop) as runner:
        return runner.run(main)
