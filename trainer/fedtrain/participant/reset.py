"""Resets the script's model before each round, if a process trains several rounds.

A resident process would otherwise start a round with what the last one left behind, such as a model
in evaluation mode, momentum or a lowered learning rate, and get a different result than a new one.
The optimizer that was passed to `rounds` is handled by `fedtrain.checkpoint.optimizer_state`.
"""

import copy
import gc
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import nn
from torch.optim.lr_scheduler import LRScheduler

from fedtrain.checkpoint.optimizer_tensors import get_hyperparameters, set_hyperparameters
from fedtrain.log import log


class InitialState:
    """The state of a script's models when `rounds` was called, except their weights.

    With `multi_round`, it includes every optimizer, scheduler and gradient scaler of the models.
    """

    def __init__(self, models: Sequence[nn.Module], *, multi_round: bool) -> None:
        self._modules = [module for model in models for module in model.modules()]
        self._modes = [module.training for module in self._modules]
        parameters = {id(p): p for model in models for p in model.parameters()}
        self._parameters = list(parameters.values())
        self._trainable = [parameter.requires_grad for parameter in self._parameters]
        self._gradients = [parameter.grad is not None for parameter in self._parameters]
        self._optimizers = [
            (one, get_hyperparameters(one), [(p, copy.deepcopy(s)) for p, s in one.state.items()])
            for one in (_find_instances(torch.optim.Optimizer) if multi_round else ())
            if any(id(p) in parameters for group in one.param_groups for p in group["params"])
        ]
        ours = {id(optimizer) for optimizer, _, _ in self._optimizers}
        self._others = [
            (one, copy.deepcopy(one.state_dict()))
            for one in (_find_instances(LRScheduler, torch.amp.GradScaler) if multi_round else ())
            if not isinstance(one, LRScheduler) or id(one.optimizer) in ours
        ]

    def restore(self) -> None:
        """Restore the models' state; called before a round and before an evaluation."""
        self._leave_inference_mode()
        for module, mode in zip(self._modules, self._modes, strict=True):
            module.training = mode
        flags = zip(self._parameters, self._trainable, self._gradients, strict=True)
        for parameter, trainable, gradient in flags:
            if parameter.requires_grad != trainable:
                parameter.requires_grad_(trainable)
            if not gradient:
                parameter.grad = None
        for optimizer, groups, state in self._optimizers:
            set_hyperparameters(optimizer, groups)
            optimizer.state.clear()
            optimizer.state.update((p, copy.deepcopy(slots)) for p, slots in state)
        for other, known in self._others:
            try:
                other.load_state_dict(copy.deepcopy(known))
            except (ValueError, KeyError, TypeError, RuntimeError) as error:
                kind = type(other).__name__
                log(f"{kind} keeps its state from the last round; it cannot be restored: {error}")

    def _leave_inference_mode(self) -> None:
        """Copy tensors that an evaluation created in inference_mode, as torch cannot train them."""
        for parameter in self._parameters:
            if parameter.is_inference():
                parameter.data = parameter.data.clone()
        for module in self._modules:
            for name, buffer in module._buffers.items():
                if buffer is not None and buffer.is_inference():
                    module._buffers[name] = buffer.clone()


def _find_instances(*kinds: type) -> Iterator[Any]:
    """Find all objects of types `kinds` in this process, so that the script need not pass them."""
    # Ask for type(), not __class__: a proxy object may compute __class__ with side effects.
    return (one for one in gc.get_objects() if issubclass(type(one), kinds))
