"""Reports the progress of an evaluation after each batch, wherever that batch is computed."""

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass

from fedtrain.supervisor.progress import tracker


@dataclass(slots=True, kw_only=True)
class _Chunk:
    done: float
    end: int
    total: int
    weight: float


_chunk: ContextVar[_Chunk | None] = ContextVar("chunk", default=None)


@contextlib.contextmanager
def report_batches(start: int, count: int, total: int, *, weight: float) -> Iterator[None]:
    """Within the block, all ranks work on up to `count` records after `start` of the `total`.

    Args:
        weight: How many of those a record in one of this rank's batches stands for.
    """
    end = min(total, start + count)
    tracker.report(start, total)
    with _chunk.set(_Chunk(done=start, end=end, total=total, weight=weight)):
        yield
    tracker.report(end, total)


def count_batch(records: float) -> None:
    """Note a finished batch. Outside `report_batches`, as in `fedtrain predict`, nobody listens."""
    if (chunk := _chunk.get()) is not None:
        chunk.done = min(chunk.end, chunk.done + records * chunk.weight)
        tracker.report(int(chunk.done), chunk.total)
