"""Shards a model over a participant's ranks with FSDP2.

The Trainer's own FSDP needs GPUs, and silently uses DDP without them. This runs on both.
"""

from typing import Any

import torch
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard


def shard_model(model: Any, device: torch.device) -> None:
    """Shard `model` in place, and move its shards to `device` block by block; collective."""
    mesh = init_device_mesh(device.type, (torch.distributed.get_world_size(),))
    blocks = set(model._no_split_modules or ())
    # Inner modules come first, and the model itself gets the parameters that are left.
    for module in reversed(list(model.modules())):
        if module is model or (type(module).__name__ in blocks and _is_block(module)):
            fully_shard(module, mesh=mesh, reshard_after_forward=True)


def _is_block(module: torch.nn.Module) -> bool:
    """Whether the module is no embedding, whose weight the output layer may use too."""
    return not any(isinstance(inner, torch.nn.Embedding) for inner in module.modules())
