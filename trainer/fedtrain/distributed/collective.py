"""Messages between the ranks of one participant, in a separate gloo group.

`join` loads torch only if there are several ranks, or if torchrun started a torch script. Ranks
never wait for the next round inside a collective.
"""

import atexit
import datetime
import os
import sys
from dataclasses import dataclass
from typing import Any, Protocol

TIMEOUT = datetime.timedelta(hours=1)
"""Longest time that a rank waits for another rank, such as while rank 0 publishes; gloo notices
dead ranks at once.
"""

_failed = False


class Ranks(Protocol):
    """The ranks of one participant, which exchange values through `gather` and `broadcast`."""

    @property
    def rank(self) -> int: ...

    @property
    def world(self) -> int: ...

    def gather(self, value: Any) -> list[Any]:
        """Collect the value of every rank, in rank order, on every rank."""

    def broadcast(self, value: Any) -> Any:
        """Send rank 0's value to every rank."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SingleRank:
    """The ranks of a participant that has only one process."""

    rank: int = 0
    world: int = 1

    def gather(self, value: Any) -> list[Any]:
        return [value]

    def broadcast(self, value: Any) -> Any:
        return value


@dataclass(frozen=True, slots=True, kw_only=True)
class GlooRanks:
    """The ranks that torchrun started, in a gloo group; the script may use another backend."""

    rank: int
    world: int
    group: Any

    def gather(self, value: Any) -> list[Any]:
        import torch.distributed as dist

        values: list[Any] = [None] * self.world
        dist.all_gather_object(values, value, group=self.group)
        return values

    def broadcast(self, value: Any) -> Any:
        import torch.distributed as dist

        values = [value]
        dist.broadcast_object_list(values, src=0, group=self.group)
        return values[0]


def join(*, torch_model: bool) -> Ranks:
    """Connect this process with the other ranks of its participant; collective.

    Under torchrun this also initializes torch.distributed (NCCL for CUDA tensors, gloo for CPU
    tensors), so DDP and FSDP work without further calls. A script that needs other backends calls
    `init_process_group` itself, before `rounds(...)`.
    """
    world = int(os.environ.get("WORLD_SIZE", "1"))
    by_torchrun = "RANK" in os.environ and "MASTER_ADDR" in os.environ
    wanted = by_torchrun and (world > 1 or torch_model)
    if not wanted and "torch.distributed" not in sys.modules:
        return SingleRank()
    import torch
    import torch.distributed as dist

    if not dist.is_available() or not (wanted or dist.is_initialized()):
        return SingleRank()
    if not dist.is_initialized():
        dist.init_process_group("cpu:gloo,cuda:nccl" if torch.cuda.is_available() else "gloo")
        atexit.register(_destroy_process_group)
    if dist.get_world_size() == 1:
        return SingleRank()
    group = dist.new_group(backend="gloo", timeout=TIMEOUT)
    return GlooRanks(rank=dist.get_rank(), world=dist.get_world_size(), group=group)


def get_rank() -> int:
    """The rank that torchrun assigned, which is known before a process group exists."""
    return int(os.environ.get("RANK", "0"))


def skip_shutdown_barrier() -> None:
    """Skip NCCL's orderly shutdown after a failure, which would wait for ranks that are gone."""
    global _failed
    _failed = True


def _destroy_process_group() -> None:
    import torch.distributed as dist

    if not _failed and dist.is_initialized():
        dist.destroy_process_group()
