"""Captures a pass as a CUDA graph, which launches its thousands of kernels with one call.

Python needs longer to launch the kernels of a small pass than a GPU needs to run them. A graph
repeats the same kernels on the same memory, so the caller must keep all tensors that it reads, and
give it new inputs by overwriting the old ones.
"""

import contextlib
import functools
import warnings
from collections.abc import Callable, Iterator
from typing import Any

import torch


def warm_up(run_pass: Callable[[], object]) -> None:
    """Let libraries set themselves up for a kind of pass, which they cannot do during a capture."""
    stream = _get_stream(torch.cuda.current_device())
    stream.wait_stream(torch.cuda.current_stream())
    try:
        with torch.cuda.stream(stream):
            run_pass()
    finally:
        torch.cuda.current_stream().wait_stream(stream)


def capture[T](run_pass: Callable[[], T], pool: Any = None) -> tuple[torch.cuda.CUDAGraph, T]:
    """Record the kernels of `run_pass`. Its result has no values until the graph is replayed.

    Graphs with the same `pool` share their memory, so each overwrites the results of the others.
    Raises RuntimeError if the pass reads a value of the GPU, or copies one there.
    """
    graph, stream = torch.cuda.CUDAGraph(), _get_stream(torch.cuda.current_device())
    # NCCL's watchdog thread may use CUDA meanwhile.
    recording = torch.cuda.graph(graph, pool, stream, capture_error_mode="thread_local")
    with recording, _refuse_waiting():
        return graph, run_pass()


@functools.cache
def _get_stream(device: int) -> torch.cuda.Stream:
    """Always the same one, because cuBLAS keeps a workspace for each stream."""
    return torch.cuda.Stream(device)  # type: ignore[no-untyped-call]


@contextlib.contextmanager
def _refuse_waiting() -> Iterator[None]:
    """Let torch raise before CUDA does, whose error would leave the capture unfinished."""
    before = torch.cuda.get_sync_debug_mode()
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Synchronization debug mode is a prototype")
        torch.cuda.set_sync_debug_mode("error")
    try:
        yield
    finally:
        torch.cuda.set_sync_debug_mode(before)
