"""The gradient of each record in a batch of several, which Opacus computes by hooks in the layers.

Opacus (Yousefpour and others 2021) leaves the gradients of n records in `parameter.grad_sample`, of
shape [n, *parameter.shape]. The script's loss must be the mean of one loss for each record, which
`fedtrain.privacy.loss_check` checks.
"""

import contextlib
import logging
import warnings
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _BatchNorm

from fedtrain.errors import ContractError
from fedtrain.privacy.loss_check import LossCheck
from fedtrain.privacy.record_gradients import RunningStatsCheck

_root = logging.getLogger()
_log = list(_root.handlers), _root.level
try:
    from opacus.grad_sample import GradSampleHooks
except ModuleNotFoundError as error:
    message = "rnd.private needs the package opacus; install fedtrain[private] in the image"
    raise ContractError("OpacusMissing", message) from error
finally:  # importing Opacus changes the script's logging settings
    _root.handlers[:] = _log[0]
    _root.setLevel(_log[1])

_MODULE_ATTRIBUTES = ("activations", "max_batch_len", "ft_compute_sample_grad")
_PARAMETER_ATTRIBUTES = ("grad_sample", "_forward_counter", "_current_grad_sample")
_HANDLES = "autograd_grad_sample_hooks"
_USE_MICROBATCH = "pass microbatch=1"
_DP_LAYERS = {
    nn.MultiheadAttention: "DPMultiheadAttention",
    nn.LSTM: "DPLSTM",
    nn.GRU: "DPGRU",
    nn.RNN: "DPRNN",
}
"""For each torch layer that Opacus cannot train, the equivalent layer in `opacus.layers`."""


class SampleGradients:
    """`Gradients` for batches of any size; Opacus' hooks stay in the model until `remove`.

    is_single_batch: see `LossCheck`. Raises ContractError (ModelUnsupported) if a layer mixes the
    records of a batch, or if Opacus cannot compute its gradients.
    """

    def __init__(self, model: nn.Module, *, is_single_batch: bool = False) -> None:
        self._model = model
        self._hooks: Any = None
        self._norms, self._losses = (
            RunningStatsCheck(model),
            LossCheck(is_single_batch=is_single_batch),
        )
        _check_layers(model)
        # Opacus' hooks need the output of a layer, which the next layer must not overwrite.
        self._inplace: list[Any] = [
            part for part in model.modules() if getattr(part, "inplace", None) is True
        ]
        for part in self._inplace:
            part.inplace = False
        # The first layer's input needs no gradient, so torch warns in the script's backward().
        warnings.filterwarnings("ignore", message="Full backward hook is firing")
        try:
            self._hooks = _Hooks(model)
        except (NotImplementedError, ValueError) as error:
            self.remove()
            raise _unsupported(f"Opacus refuses the model ({error}); {_USE_MICROBATCH}") from error

    def begin_batch(self, records: int) -> None:
        self._losses.begin(records)

    def end_batch(self) -> None:
        self._losses.end()

    def check_round(self) -> None:
        self._losses.raise_problem()

    def take(self, parameters: list[Tensor], records: int) -> list[Tensor]:
        """Return each record's gradients for `parameters`, and clear all such gradients in the
        model.

        Raises ContractError: LossUnsupported or ModelUnsupported if the records were mixed, and
        GradientMissing unless there is one gradient for each record.
        """
        self._norms.check()
        taken = [getattr(parameter, "grad_sample", None) for parameter in parameters]
        for each in self._model.parameters():
            if each.requires_grad:
                each.grad_sample = None  # type: ignore[attr-defined]
        for parameter, gradients in zip(parameters, taken, strict=True):
            if isinstance(gradients, Tensor) and len(gradients) == records:
                continue
            name = next((n for n, p in self._model.named_parameters() if p is parameter), None)
            if name is None:
                why = "the optimizer has a parameter that is not in the model"
            elif gradients is None:
                why = (
                    f"{name!r} got no gradient; with gradient checkpointing, LoRA on embeddings "
                    f"or a mixture of experts, {_USE_MICROBATCH}; otherwise freeze it or "
                    "use it in the loss"
                )
            elif isinstance(gradients, list):
                why = "backward() was called twice for a batch; add the losses and call it once"
            else:
                why = (
                    f"{name!r} did not get one gradient per record; make the records the first "
                    f"dimension of each layer's input, or {_USE_MICROBATCH}"
                )
            raise ContractError("GradientMissing", f"rnd.private: {why}")
        self._losses.raise_problem()
        return taken  # type: ignore[return-value]

    def remove(self) -> None:
        """Remove the hooks and all that Opacus left in the model."""
        self.end_batch()
        if self._hooks is not None:
            self._hooks.disable_hooks()  # an old autograd graph would still call the hooks
        for part in self._inplace:
            part.inplace = True
        for handle in self._model.__dict__.pop(_HANDLES, ()):
            handle.remove()
        for module in self._model.modules():
            for name in _MODULE_ATTRIBUTES:
                module.__dict__.pop(name, None)
        for parameter in self._model.parameters():
            for name in _PARAMETER_ATTRIBUTES:
                parameter.__dict__.pop(name, None)


class _Hooks(GradSampleHooks):  # type: ignore[misc]
    def capture_activations_hook(self, module: nn.Module, *given: Any, **named: Any) -> None:
        with _opacus_errors(module):
            super().capture_activations_hook(module, *given, **named)

    def capture_backprops_hook(self, module: nn.Module, *given: Any, **named: Any) -> None:
        """Compute a layer's gradients. Raises ContractError if the layer is in evaluation mode."""
        if self.hooks_enabled and not module.training:
            message = f"a {type(module).__name__} got a gradient in evaluation mode"
            raise ContractError("GradientMissing", f"rnd.private: {message}; call model.train()")
        with _opacus_errors(module):
            super().capture_backprops_hook(module, *given, **named)


@contextlib.contextmanager
def _opacus_errors(layer: nn.Module) -> Iterator[None]:
    """Turn Opacus' errors about a layer's arguments and shapes into a refusal with a remedy."""
    try:
        yield
    except torch.OutOfMemoryError:
        raise
    except (AttributeError, LookupError, RuntimeError, TypeError, ValueError) as error:
        message = f"Opacus cannot compute the gradient of each record in a {type(layer).__name__}"
        raise _unsupported(f"{message}; {_USE_MICROBATCH}") from error


def _check_layers(model: nn.Module) -> None:
    """Raises ContractError if a layer mixes records, or if Opacus cannot train it."""
    for name, layer in model.named_modules():
        kind = type(layer).__name__
        if isinstance(layer, _BatchNorm) and not layer.track_running_stats:
            message = f"layer {name!r} is a {kind}, which mixes the records of a batch"
            raise _unsupported(f"{message}; use GroupNorm")
        if type(layer) in _DP_LAYERS:
            remedy = f"use opacus.layers.{_DP_LAYERS[type(layer)]}, or {_USE_MICROBATCH}"
            raise _unsupported(f"Opacus cannot train layer {name!r}, a {kind}; {remedy}")
        trained = any(parameter.requires_grad for parameter in layer.parameters(recurse=False))
        if trained and next(layer.buffers(), None) is not None:
            message = f"layer {name!r} ({kind}) has buffers, so Opacus cannot train it"
            raise _unsupported(f"{message}; freeze it, or {_USE_MICROBATCH}")


def _unsupported(message: str) -> ContractError:
    return ContractError("ModelUnsupported", f"rnd.private: {message}")
