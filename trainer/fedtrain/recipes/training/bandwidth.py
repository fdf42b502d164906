"""Logs the bandwidth between a participant's nodes, because NCCL falls back to TCP silently."""

import os
import time

import torch
import torch.distributed as dist

from fedtrain.log import log

_MIB = 16
"""Enough to tell RDMA from TCP, although a fast network needs more to reach its peak."""
_REPEATS = 3
"""The fastest counts, because the first also waits for slower ranks and opens connections."""


def log_bandwidth(device: torch.device) -> None:
    """Time an all-reduce if there are several nodes; collective. No figure is too low.

    It logs the bus bandwidth, as nccl-tests defines it: in a ring of n ranks, each link carries
    2 (n - 1) / n times the buffer.
    """
    nodes = int(os.environ.get("GROUP_WORLD_SIZE", "1"))
    if nodes == 1:
        return
    buffer = torch.zeros(_MIB * 2**20 // 4, dtype=torch.float32, device=device)
    seconds = min(_time_all_reduce(buffer) for _ in range(_REPEATS))
    world = dist.get_world_size()
    gigabits = 8 * buffer.nbytes / 1e9 * 2 * (world - 1) / world
    if dist.get_rank() == 0:
        speed = f"{gigabits / seconds:.2f} Gbit/s"
        log(f"the bandwidth between {nodes} nodes is {speed}, in an all-reduce of {_MIB} MiB")


def _time_all_reduce(buffer: torch.Tensor) -> float:
    start = time.perf_counter()
    dist.all_reduce(buffer)
    if buffer.is_cuda:
        torch.cuda.synchronize(buffer.device)
    return time.perf_counter() - start
