"""The gradient of each record of a batch, before it is clipped.

With `microbatch=1`, every record has a forward and a backward pass of its own, so `parameter.grad`
is its gradient, whatever the loss and the layers are (`SingleRecordGradients`). Larger batches are
faster for small models, but need Opacus' hooks and a loss that keeps the records apart
(`fedtrain.privacy.per_sample_grads`).
"""

from contextlib import ExitStack
from typing import Protocol

import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _NormBase

from fedtrain.errors import ContractError
from fedtrain.privacy.loss_check import ClassWeightWarning


class Gradients(Protocol):
    """Computes the gradients of records in one model, until `remove` is called."""

    def begin_batch(self, records: int) -> None:
        """Prepare for the script's pass over a batch."""

    def end_batch(self) -> None:
        """Stop watching the script; a second call does nothing."""

    def take(self, parameters: list[Tensor], records: int) -> list[Tensor]:
        """Return a tensor of shape [records, *parameter.shape] for each parameter.

        Raises ContractError if the privacy budget does not cover what the script did.
        """

    def check_round(self) -> None:
        """Raises ContractError if the round's update must not be sent."""

    def remove(self) -> None:
        """Leave the model as it was."""


class SingleRecordGradients:
    """`Gradients` for batches of one record."""

    def __init__(self, model: nn.Module) -> None:
        self._parameters = list(model.parameters())
        self._norms = RunningStatsCheck(model)
        self._passes = self._backward_passes = 0
        self._watching = ExitStack()

    def begin_batch(self, records: int) -> None:
        assert records == 1, "the loader has microbatch=1"
        self._norms.check()  # before torch complains about a batch of one record
        # The script may leave out zero_grad(), and the gradient of the last patient must not stay.
        for parameter in self._parameters:
            parameter.grad = None
        if not self._passes:
            self._watching.enter_context(ClassWeightWarning())

    def end_batch(self) -> None:
        self._watching.close()

    def take(self, parameters: list[Tensor], records: int) -> list[Tensor]:
        self._norms.check()
        self._passes += 1
        self._backward_passes += any(parameter.grad is not None for parameter in parameters)
        # Which parameters get a gradient may depend on the record, as in a mixture of experts, so a
        # missing gradient counts as zero instead of ending the round.
        return [
            (torch.zeros_like(one) if one.grad is None else one.grad.to_dense()).unsqueeze(0)
            for one in parameters
        ]

    def check_round(self) -> None:
        if self._passes and not self._backward_passes:
            raise ContractError(
                "GradientMissing",
                "rnd.private: no batch gave the optimizer a gradient; call backward() before "
                "optimizer.step(), and zero_grad() before backward()",
            )

    def remove(self) -> None:
        self.end_batch()


class RunningStatsCheck:
    """The normalization layers of a model that learn statistics of the data in training mode.

    Scripts usually call `model.train()` after `rnd.private`, so `check` must run for each batch.
    """

    def __init__(self, model: nn.Module) -> None:
        self._layers = {
            name: layer
            for name, layer in model.named_modules()
            if isinstance(layer, _NormBase) and layer.track_running_stats
        }
        self.check()

    def check(self) -> None:
        """Raises ContractError (ModelUnsupported) if one of the layers is in training mode."""
        for name, layer in self._layers.items():
            if layer.training:
                raise ContractError(
                    "ModelUnsupported",
                    f"rnd.private: layer {name!r} is a {type(layer).__name__}, which mixes the "
                    "records in its statistics while it is in training mode; use GroupNorm, or "
                    "freeze the layer and call its .eval() after each model.train()",
                )
