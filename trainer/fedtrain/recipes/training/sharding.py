"""Shards a model over a participant's ranks with FSDP2, on GPUs or CPUs."""

from collections.abc import Collection
from typing import Any

import torch
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard

from fedtrain import compat
from fedtrain.recipes.training.mapped_weights import convert_weights

# Autocast rounds a block's inputs where that is safe, so FSDP leaves them as they are.
_MIXED = MixedPrecisionPolicy(torch.bfloat16, torch.float32, cast_forward_inputs=False)


def place_model(
    model: Any, device: torch.device, *, sharded: bool, bf16: bool, optional: Collection[Any] = ()
) -> torch.autocast:
    """Move `model`, or this rank's shards of it, to `device`; collective if it is `sharded`.

    Returns the context for probing the model, which tells in which dtype it computes.

    Args:
        bf16: Whether training uses bfloat16 autocast.
        optional: Modules that only some ranks use in a pass. All ranks must gather a block
            together, so these are gathered with the model's outermost weights instead.
    """
    is_mixed = sharded and bf16 and device.type != "cpu" and _can_gather_in_bf16(model)
    if sharded:
        _shard_model(model, device, _MIXED if is_mixed else MixedPrecisionPolicy(), optional)
    else:
        convert_weights(model, model.parameters(), device)
        model.to(device)
    return torch.autocast(device.type, torch.bfloat16 if is_mixed else None, enabled=is_mixed)


def _can_gather_in_bf16(model: Any) -> bool:
    """Whether the weights are in float32, and Transformers would load them all in bfloat16 too."""
    exempt = compat.FLOAT32_MODULES.find(model)
    return model.config.dtype == torch.float32 and not exempt


def _shard_model(
    model: Any, device: torch.device, policy: MixedPrecisionPolicy, optional: Collection[Any]
) -> None:
    """Go block by block, because the whole model may fit neither on the device nor on the host."""
    mesh = init_device_mesh(device.type, (torch.distributed.get_world_size(),))
    blocks, head = set(compat.BLOCK_CLASSES.get(model) or ()), model.get_output_embeddings()
    # Inner modules come first, and the model itself gets the parameters that are left.
    for module in reversed(list(model.modules())):
        is_block = type(module).__name__ in blocks and _is_block(module, head)
        if module is model or (is_block and module not in optional):
            convert_weights(model, module.parameters(), device)
            fully_shard(module, mesh=mesh, reshard_after_forward=True, mp_policy=policy)


def _is_block(module: torch.nn.Module, head: Any) -> bool:
    """Whether the module has neither an embedding nor the output layer, which may share a weight.

    A loss in pieces also needs the output layer's weight as soon as the backward pass begins.
    """
    return not any(one is head or isinstance(one, torch.nn.Embedding) for one in module.modules())
