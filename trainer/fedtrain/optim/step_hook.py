"""Applies a strategy's correction to a torch module, with a hook before the optimizer's step.

The hook adds the strategy's terms to `.grad` after gradient accumulation, after clipping (so only
the loss's gradients are clipped), and after the reduction of DDP or FSDP, each rank to its shard.

A GradScaler has unscaled the gradients by then, except for fused optimizers, which unscale inside
their step. For those the hook scales the terms too, and does not count a step that will be skipped.
`step(closure)` computes the gradients inside the step, so the hook wraps the closure.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol

import torch
from torch import Tensor

from fedtrain.contract import strategy_info
from fedtrain.errors import ContractError
from fedtrain.optim.correction import (
    Correction,
    Steps,
    momentum_error,
    summarize_steps,
)
from fedtrain.optim.effective_steps import RoundLength


class TensorTerm(Protocol):
    """FedProx's or Ditto's term for a torch module, see `fedtrain.models.torch_module`."""

    used: bool
    in_step_hook: bool
    mu: float

    def gradient_terms(self) -> Iterator[tuple[Tensor, Tensor]]:
        """(parameter, its term μ (w − w_t)) for each trainable parameter; nothing if μ is zero."""


class TensorCorrection(Correction):
    """A strategy's terms for one round, added in the steps of the attached optimizers.

    parameters: the trainable parameters of the model. control: (parameter, SCAFFOLD's correction c
    − c_i) pairs, without parameters for which the correction is zero.
    """

    def __init__(
        self,
        strategy: str,
        parameters: Iterable[Tensor],
        proximal: TensorTerm,
        control: Iterable[tuple[Tensor, Tensor]],
    ) -> None:
        self._strategy = strategy
        self._traits = strategy_info(strategy)
        self._parameters = {id(parameter) for parameter in parameters}
        self._proximal = proximal
        self._control = [list(pair) for pair in control]
        self._length = RoundLength(proximal.mu)
        self._handles: list[Any] = []
        self._attached: list[Any] = []

    def attach(self, optimizer: Any) -> None:
        while isinstance(getattr(optimizer, "optimizer", None), torch.optim.Optimizer):
            optimizer = optimizer.optimizer  # unwrap the optimizer from Accelerate
        nothing = not self._proximal.mu and not self._traits.counts_steps
        if nothing or any(optimizer is other for other in self._attached):
            return
        self._check_optimizer(optimizer)
        self._attached.append(optimizer)
        self._proximal.in_step_hook = True
        self._handles.append(optimizer.register_step_pre_hook(self._before_step))

    def detach(self) -> None:
        while self._handles:
            self._handles.pop().remove()
        self._attached.clear()

    def count_steps(self, reported: Steps, momentum: float = 0.0) -> Steps:
        if not self._traits.counts_steps:
            return reported
        if not self._attached:
            raise ContractError(
                "OptimizerMissing",
                f"{self._strategy} needs the optimizer: pass optimizer= to "
                "rounds(...), or call rnd.attach(optimizer) before the first step",
            )
        return summarize_steps(self._length)

    def _check_optimizer(self, optimizer: Any) -> None:
        """Raises ContractError if the strategy is not defined for `optimizer`."""
        if not isinstance(optimizer, torch.optim.Optimizer):
            raise ContractError(
                "OptimizerUnsupported",
                f"{self._strategy} needs a torch.optim.Optimizer; the script passed a "
                f"{type(optimizer).__name__}",
            )
        own = [parameter for group in optimizer.param_groups for parameter in group["params"]]
        if not any(id(parameter) in self._parameters for parameter in own):
            raise ContractError(
                "OptimizerUnsupported",
                "the optimizer has no parameter of the model passed to rounds(...); wrap or "
                "shard the model, then make the optimizer, then call rounds(...)",
            )
        if not self._traits.counts_steps:
            return
        if self._attached:
            raise _unsupported(self._strategy, "fedtrain cannot count a second optimizer's steps")
        if not isinstance(optimizer, torch.optim.SGD):
            kind = type(optimizer).__name__
            raise _unsupported(self._strategy, f"fedtrain cannot count the steps of {kind}")
        for group in optimizer.param_groups:
            if self._traits.control_variates and group["momentum"]:
                raise momentum_error(float(group["momentum"]))

    def _before_step(
        self, optimizer: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[tuple[Any, ...], dict[str, Any]] | None:
        skipped = getattr(optimizer, "found_inf", None)
        if skipped is not None and bool(skipped):
            return None
        self._count_step(optimizer)
        closure = args[1] if len(args) > 1 else kwargs.get("closure")
        if closure is None:
            self._add_to_gradients(optimizer)
            return None
        return (args[0],), {**kwargs, "closure": self._wrap_closure(closure, optimizer)}

    def _wrap_closure(self, closure: Callable[[], Any], optimizer: Any) -> Callable[[], Any]:
        def corrected_closure() -> Any:
            loss = closure()
            self._add_to_gradients(optimizer)
            return loss

        return corrected_closure

    def _count_step(self, optimizer: Any) -> None:
        if not self._traits.counts_steps:
            return
        settings = [_sgd_settings(group) for group in optimizer.param_groups]
        if any(other != settings[0] for other in settings):
            raise _unsupported(
                self._strategy,
                "all parameter groups need the same learning rate and momentum",
            )
        self._length.step(*settings[0])

    @torch.no_grad()
    def _add_to_gradients(self, optimizer: Any) -> None:
        scale = getattr(optimizer, "grad_scale", None)
        factor = 1.0 if scale is None else float(scale)
        factors = {
            id(parameter): -factor if group.get("maximize") else factor
            for group in optimizer.param_groups
            for parameter in group["params"]
        }
        for parameter, term in self._terms():
            if id(parameter) not in factors or not parameter.requires_grad:
                continue
            if parameter.grad is None:  # the loss does not depend on this parameter
                parameter.grad = torch.zeros_like(parameter)
            elif parameter.grad.layout is not torch.strided:
                parameter.grad = parameter.grad.to_dense()
            parameter.grad.add_(term, alpha=factors[id(parameter)])

    def _terms(self) -> Iterator[tuple[Tensor, Tensor]]:
        self._proximal.used = True
        yield from self._proximal.gradient_terms()
        for pair in self._control:
            parameter, term = pair
            if term.device != parameter.device:
                pair[1] = term = term.to(parameter.device)
            yield parameter, term


def _sgd_settings(group: Mapping[str, Any]) -> tuple[float, float, float, bool]:
    """A parameter group's hyperparameters, as arguments for `RoundLength.step`."""
    return (
        float(group["lr"]),
        float(group["momentum"]),
        float(group["dampening"]),
        bool(group["nesterov"]),
    )


def _unsupported(strategy: str, why: str) -> ContractError:
    return ContractError(
        "OptimizerUnsupported",
        f"{strategy} is defined for SGD: {why}; use torch.optim.SGD, or another strategy",
    )
