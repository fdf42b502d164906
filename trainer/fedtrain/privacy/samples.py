"""The gradient of each record in a batch of several, which Opacus computes by hooks in the layers.

Opacus (Yousefpour and others 2021) leaves the gradients of n records in `parameter.grad_sample`, of
shape [n, *parameter.shape]. The script's loss must be the mean of one loss for each record, which
`fedtrain.privacy.losses` checks.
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
from fedtrain.privacy.gradients import RunningStatistics
from fedtrain.privacy.losses import LossCheck

_root = logging.getLogger()
_log = list(_root.handlers), _root.level
try:
    from opacus.grad_sample import GradSampleHooks
except ModuleNotFoundError as error:
    sentence = "rnd.private needs the package opacus; install fedtrain[private] in the image"
    raise ContractError("OpacusMissing", sentence) from error
finally:  # importing Opacus changes the script's logging settings
    _root.handlers[:] = _log[0]
    _root.setLevel(_log[1])

_OF_MODULES = ("activations", "max_batch_len", "ft_compute_sample_grad")
_OF_PARAMETERS = ("grad_sample", "_forward_counter", "_current_grad_sample")
_HANDLES = "autograd_grad_sample_hooks"
_ONE_BY_ONE = "pass microbatch=1"
_REPLACED = {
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
            RunningStatistics(model),
            LossCheck(is_single_batch=is_single_batch),
        )
        _check(model)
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
            raise _unsupported(f"Opacus refuses the model ({error}); {_ONE_BY_ONE}") from error

    def begin_batch(self, records: int) -> None:
        self._losses.begin(records)

    def end_batch(self) -> None:
        self._losses.end()

    def check_round(self) -> None:
        self._losses.raise_fault()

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
                    f"or a mixture of experts, {_ONE_BY_ONE}; otherwise freeze the parameter, or "
                    "use it in the loss"
                )
            elif isinstance(gradients, list):
                why = "backward() was called twice for a batch; add the losses and call it once"
            else:
                why = (
                    f"{name!r} did not get one gradient per record; make the records the first "
                    f"dimension of each layer's input, or {_ONE_BY_ONE}"
                )
            raise ContractError("GradientMissing", f"rnd.private: {why}")
        self._losses.raise_fault()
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
            for name in _OF_MODULES:
                module.__dict__.pop(name, None)
        for parameter in self._model.parameters():
            for name in _OF_PARAMETERS:
                parameter.__dict__.pop(name, None)


class _Hooks(GradSampleHooks):  # type: ignore[misc]
    def capture_activations_hook(self, module: nn.Module, *given: Any, **named: Any) -> None:
        with _explained(module):
            super().capture_activations_hook(module, *given, **named)

    def capture_backprops_hook(self, module: nn.Module, *given: Any, **named: Any) -> None:
        """Compute a layer's gradients. Raises ContractError if the layer is in evaluation mode."""
        if self.hooks_enabled and not module.training:
            sentence = f"a {type(module).__name__} got a gradient in evaluation mode"
            raise ContractError("GradientMissing", f"rnd.private: {sentence}; call model.train()")
        with _explained(module):
            super().capture_backprops_hook(module, *given, **named)


@contextlib.contextmanager
def _explained(layer: nn.Module) -> Iterator[None]:
    """Turn Opacus' errors about a layer's arguments and shapes into a refusal with a remedy."""
    try:
        yield
    except torch.OutOfMemoryError:
        raise
    except (AttributeError, LookupError, RuntimeError, TypeError, ValueError) as error:
        sentence = f"Opacus cannot compute the gradient of each record in a {type(layer).__name__}"
        raise _unsupported(f"{sentence}; {_ONE_BY_ONE}") from error


def _check(model: nn.Module) -> None:
    """Raises ContractError if a layer mixes records, or if Opacus cannot train it."""
    for name, layer in model.named_modules():
        kind = type(layer).__name__
        if isinstance(layer, _BatchNorm) and not layer.track_running_stats:
            sentence = f"layer {name!r} is a {kind}, which mixes the records of a batch"
            raise _unsupported(f"{sentence}; use GroupNorm")
        if type(layer) in _REPLACED:
            remedy = f"use opacus.layers.{_REPLACED[type(layer)]}, or {_ONE_BY_ONE}"
            raise _unsupported(f"Opacus cannot train layer {name!r}, a {kind}; {remedy}")
        trained = any(parameter.requires_grad for parameter in layer.parameters(recurse=False))
        if trained and next(layer.buffers(), None) is not None:
            sentence = f"layer {name!r} ({kind}) has buffers, so Opacus cannot train it"
            raise _unsupported(f"{sentence}; freeze it, or {_ONE_BY_ONE}")


def _unsupported(sentence: str) -> ContractError:
    return ContractError("ModelUnsupported", f"rnd.private: {sentence}")
