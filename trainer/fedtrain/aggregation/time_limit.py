"""Ends an aggregation that is stuck, so that it is repeated and the training's status says why.

The limit is far above what a slow volume needs, and it doubles with each attempt, so an aggregation
that is merely slow finishes in the end. It is a signal instead of a thread, because the aggregator
forks.
"""

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path
from types import FrameType
from typing import NoReturn

from fedtrain.common import file_status
from fedtrain.contract import AggregateTask
from fedtrain.errors import TryAgain

REASON = "AggregationTimedOut"

BASE_SECONDS = 3600.0
CUSTOM_BASE_SECONDS = 24 * 3600.0
"""A user's own strategy may compute anything."""

_SLOWEST_BYTES_PER_SECOND = 1e6
_MAX_DOUBLINGS = 8
_MAX_SECONDS = 1e8  # `setitimer` refuses more on macOS


class _Expired(BaseException):
    """It derives from BaseException so that it is not blamed on an update or a strategy."""


def compute_seconds(task: AggregateTask, model_bytes: int) -> float:
    """The limit for a task whose updates are at most about as large as its global model."""
    base = CUSTOM_BASE_SECONDS if task.strategy.get("name") == "Custom" else BASE_SECONDS
    transfer = (len(task.candidates) + 2) * model_bytes / _SLOWEST_BYTES_PER_SECOND
    doublings = min(task.attempt - 1, _MAX_DOUBLINGS)
    return min((base + transfer) * (1 << doublings), _MAX_SECONDS)


@contextlib.contextmanager
def enforce(task: AggregateTask, root: Path) -> Iterator[None]:
    """Raise TryAgain (AggregationTimedOut) if the block, in the main thread, takes too long."""
    # The aggregation itself reports a model that is missing.
    files = (root / task.model.path).glob("*.safetensors")
    seconds = compute_seconds(
        task, sum(file.stat().st_size for file in files if file_status.is_file(file))
    )
    old_handler = signal.signal(signal.SIGALRM, _expire)
    # The signal repeats, because cleaning up waits for threads that may be the stuck ones.
    old_timer = signal.setitimer(signal.ITIMER_REAL, seconds, min(seconds, 10.0))
    try:
        yield
    except _Expired:
        message = (
            f"the aggregation did not finish within {seconds / 3600:.1f} hours; check the exchange "
            "volume and any custom strategy; the next attempt gets twice the time"
        )
        raise TryAgain(REASON, message) from None
    finally:
        signal.setitimer(signal.ITIMER_REAL, *old_timer)
        signal.signal(signal.SIGALRM, old_handler)


def _expire(_signal: int, _frame: FrameType | None) -> NoReturn:
    raise _Expired
