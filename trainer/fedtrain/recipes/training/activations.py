"""Activation checkpointing, which keeps only each block's input and computes the rest again."""

from typing import Any

import torch

from fedtrain.errors import ContractError
from fedtrain.log import log


def configure_checkpointing(model: Any, *, required: bool, keep_activations: bool) -> bool:
    """Switch checkpointing on if it is `required`, or on a GPU unless `keep_activations` is set.

    Returns whether it is on only as a precaution, so that free memory may switch it off again.
    Raises ContractError (BadParameter) if both are set, or if it is required and not supported.
    """
    if required and keep_activations:
        message = "keepActivations: does not work with gradientCheckpointing; remove one of them"
        raise ContractError("BadParameter", message)
    if not required and (keep_activations or not torch.cuda.is_available()):
        return False
    if not hasattr(model, "supports_gradient_checkpointing"):  # a head on stored features
        return False
    try:
        enable_checkpointing(model)
    except ValueError as error:
        kind = model.config.model_type
        if required:
            message = f"gradientCheckpointing: a {kind} model does not support it; remove it"
            raise ContractError("BadParameter", message) from error
        log(f"a {kind} model does not support activation checkpointing, so it takes more memory")
        return False
    return not required


def can_checkpoint(model: Any) -> bool:
    return bool(getattr(model, "supports_gradient_checkpointing", False))


def disable_checkpointing(model: Any) -> None:
    model.activation_checkpointing_disable()


def enable_checkpointing(model: Any) -> None:
    model.activation_checkpointing_enable({"use_reentrant": False})
    # Only the reentrant kind needs gradients for frozen embeddings. They would take time, and break
    # the models that scale their embeddings in place.
    model.disable_input_require_grads()
    # For the same reason, T5's attention asks for the gradient of a constant bias, which would take
    # the backward pass through frozen layers. The block around it is still checkpointed.
    for module in model.modules():
        if hasattr(module, "has_relative_attention_bias"):
            module.gradient_checkpointing = False
