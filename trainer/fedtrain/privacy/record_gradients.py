"""The gradient of each record's own loss, by `torch.func.vmap` or by a pass for each record."""

import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from fedtrain.errors import ContractError
from fedtrain.log import log
from fedtrain.privacy.datasets import Stack

Loss = Callable[[Any, Any], Tensor]
"""A function from the model and a batch of one record to that record's loss."""

_MAX_VALUES = 1 << 24
"""Most values in the gradients of all records that `vmap` computes at once."""


class RecordGradients:
    """Computes the gradients of `trained`, with `vmap` until that fails once.

    microbatch: most records that `vmap` gets at once. explain: gets the error with which it failed.
    """

    def __init__(
        self,
        model: nn.Module,
        trained: list[Tensor],
        loss: Loss,
        *,
        microbatch: int | None,
        explain: Callable[[Exception], None],
    ) -> None:
        self._module, self._trained, self._explain = _WithLoss(model, loss), trained, explain
        self._names = {id(one): name for name, one in self._module.named_parameters()}
        fitting = max(1, _MAX_VALUES // sum(parameter.numel() for parameter in trained))
        is_inside = all(id(parameter) in self._names for parameter in trained)
        self._size = min(microbatch or fitting, fitting) if is_inside else 1
        self._is_first = True

    def compute(self, stack: Stack) -> Iterator[tuple[list[Tensor], Tensor]]:
        """Yield, for some records at a time, a tensor of shape [records, *shape] for each trained
        parameter, and the losses. Errors of the loss are raised as they are."""
        for part in stack.split(self._size, self._trained[0].device):
            mapped = None
            if self._size > 1 and part.tensors is not None:
                try:
                    mapped = self._map(part, part.tensors)
                except Exception as error:  # if the loss itself is at fault, a pass fails too
                    self._size = 1
                    self._explain(error)
            yield from map(self._run_pass, part.list_records()) if mapped is None else [mapped]

    def _map(self, stack: Stack, tensors: list[Tensor]) -> tuple[list[Tensor], Tensor]:
        weights = {n: p.detach() for n, p in self._module.named_parameters() if p.requires_grad}
        names = [self._names[id(parameter)] for parameter in self._trained]

        def compute_loss(trained: list[Tensor], own: list[Tensor]) -> Tensor:
            given = weights | dict(zip(names, trained, strict=True))
            return self._call(
                lambda: torch.func.functional_call(self._module, given, (stack.build_record(own),))
            )

        each = torch.func.grad_and_value(compute_loss)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "There is a performance drop")
            gradients, losses = torch.func.vmap(each, (None, 0), randomness="different")(
                [weights[name] for name in names], tensors
            )
        if losses.requires_grad:  # vmap's gradients lack this part of the loss
            raise RuntimeError("the loss uses parameters that it does not get from the model")
        return gradients, losses

    def _run_pass(self, record: Any) -> tuple[list[Tensor], Tensor]:
        for parameter in self._trained:
            parameter.grad = None
        loss = self._call(lambda: self._module(record))
        loss.backward()  # type: ignore[no-untyped-call]
        return take_gradients(self._trained), loss.detach().reshape(1)

    def _call(self, compute_loss: Callable[[], Any]) -> Tensor:
        if self._is_first:
            with ClassWeightWarning():  # type: ignore[no-untyped-call]
                loss = compute_loss()
            self._is_first = False
        else:
            loss = compute_loss()
        if not (isinstance(loss, Tensor) and loss.numel() == 1 and loss.requires_grad):
            message = "loss= must return one number, as a tensor that has a gradient"
            raise ContractError("LossUnsupported", f"rnd.train_privately: {message}")
        return loss.reshape(())


class _WithLoss(nn.Module):
    """Lets `functional_call` replace the model's parameters for the whole loss."""

    def __init__(self, model: nn.Module, loss: Loss) -> None:
        super().__init__()
        self.model, self._loss = model, lambda record: loss(model, record)

    def forward(self, record: Any) -> Tensor:
        return self._loss(record)


def take_gradients(parameters: Sequence[Tensor]) -> list[Tensor]:
    """What a pass over one record has left, as a tensor of shape [1, *shape] for each parameter.

    Which parameters get a gradient may depend on the record, as in a mixture of experts, so a
    missing gradient counts as zero instead of ending the round.
    """
    return [
        (torch.zeros_like(one) if one.grad is None else one.grad.to_dense()).unsqueeze(0)
        for one in parameters
    ]


class ClassWeightWarning(TorchFunctionMode):
    """Warns if a pass over one record has class weights, which torch's mean divides out again."""

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: Any,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        name, kwargs = getattr(func, "__name__", ""), kwargs or {}
        is_weighted = name in ("cross_entropy", "nll_loss") and kwargs.get("weight") is not None
        if is_weighted and kwargs.get("reduction") == "mean" and args[1].numel() == 1:
            log(
                f"the class weights of {name} have no effect, because each record has a loss of "
                "its own; pass reduction='none' to the loss, and call .mean() on the result"
            )
        return func(*args, **kwargs)
