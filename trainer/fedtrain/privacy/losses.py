"""Finds losses in which one record changes the gradients of the other records of its batch.

Clipping bounds a patient's influence only if the gradient of each record depends on that record
alone. In a batch of several records, that holds if the loss is the mean of one loss per record. It
does not hold if the loss is divided by something that depends on the batch, such as the sum of its
class weights or the number of its tokens, or if it is a sum, because Opacus assumes a mean.

`LossCheck` watches the torch calls of the script's loop, and follows each scalar from the call that
reduced the batch to `backward()`. It decides from arguments and shapes, never from values, because
a refusal that depends on a value would show that a certain patient was drawn. It cannot see
coupling before the reduction (contrastive losses), or inside compiled code and custom autograd
functions. With `microbatch=1` no check is needed, since every record has a pass of its own.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils.weak import WeakTensorKeyDictionary

from fedtrain.errors import ContractError

_CLASS_LOSSES = {"cross_entropy", "nll_loss"}
_IGNORING_LABELS = {*_CLASS_LOSSES, "linear_cross_entropy"}
_DIVIDED_BY_WEIGHTS = {*_IGNORING_LABELS, "l1_loss", "mse_loss"}
_SUMS = {"sum", "nansum", "dot", "trace"}
_NONLINEAR_REDUCTIONS = {
    *("nanmean", "norm", "linalg_norm", "linalg_vector_norm", "dist", "prod", "logsumexp"),
    *("max", "min", "amax", "amin", "median", "quantile", "std", "var"),
}
_DIVISIONS = {"div", "divide", "true_divide", "truediv", "itruediv"}
_PRODUCTS = {"mul", "multiply", "rmul", "imul"}
_LINEAR = {
    *("add", "radd", "iadd", "sub", "rsub", "isub", "neg", "stack", "cat", "sum", "mean"),
    *("to", "float", "double", "cpu", "cuda", "clone", "view", "reshape", "squeeze", "unsqueeze"),
}
_SUM = "it is a sum over the batch, or is divided by something other than the number of records"
_SCALE = "its scale changes from batch to batch, as with a mean over padded tokens"
_TOKENS = "it is a mean over the tokens of the whole batch, whose number depends on every record"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Reduction:
    """What is known about a value that was reduced over the batch.

    fault: why the value couples the records, if it does. is_sum: whether it still needs a division
    by the number of records. scales: for each term, the weight of one of its elements times the
    number of records, which must be the same in every batch.
    """

    fault: str | None = None
    is_sum: bool = False
    scales: tuple[float, ...] = ()


class LossCheck(TorchFunctionMode):
    """Checks the losses of one round; call `begin` before each batch, and `end` after it.

    fault: why a loss of this round coupled its records, or None.
    """

    def __init__(self) -> None:
        super().__init__()
        self.fault: str | None = None
        self._records = 0
        self._reductions = WeakTensorKeyDictionary()
        self._scales: dict[int, tuple[float, ...]] = {}

    def begin(self, records: int) -> None:
        self._records = records
        self.__enter__()  # type: ignore[no-untyped-call]

    def end(self) -> None:
        if self._records:
            self._records = 0
            self.__exit__(None, None, None)  # type: ignore[no-untyped-call]

    def raise_fault(self) -> None:
        """Raises ContractError (LossUnsupported) if a loss of this round coupled its records."""
        if self.fault is not None:
            raise ContractError(
                "LossUnsupported",
                f"rnd.private: the privacy budget does not cover this loss, because {self.fault}; "
                "pass microbatch=1, which works with every loss, or use the mean of one loss per "
                "record",
            )

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: Any,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        name, kwargs = getattr(func, "__name__", "").strip("_"), kwargs or {}
        if name == "backward":
            self._check_backward(args[0], kwargs.get("gradient", kwargs.get("grad_tensors")))
        elif name == "batch_norm" and kwargs.get("training"):
            self.fault = "batch normalization in training mode mixes the records of a batch"
        elif name in _CLASS_LOSSES and self._has_labels_by_record(args, kwargs):
            result = _average_by_record(func, args, kwargs)
            self._reductions[result] = _Reduction(scales=(1,))
            return result
        result = func(*args, **kwargs)
        if isinstance(result, Tensor) and result.requires_grad:
            operands = list(_tensors([*args, *kwargs.values()]))
            if any(operand in self._reductions for operand in operands):
                self._reductions[result] = self._combine(name, args, operands)
            elif result.ndim == 0 and operands:
                reduction = self._reduce(name, operands, kwargs)
                if reduction is not None and _comes_from_layers(result):
                    self._reductions[result] = reduction
        return result

    def _has_labels_by_record(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Whether a call is an unweighted mean over class labels, with a row for each record."""
        labels = args[1]
        return (
            _reduction_of(kwargs) == "mean"
            and kwargs.get("weight") is None
            and not labels.is_floating_point()
            and labels.shape[:1] == (self._records,)
        )

    def _reduce(
        self, name: str, operands: list[Tensor], kwargs: Mapping[str, Any]
    ) -> _Reduction | None:
        """Classify a call that returned a scalar, or return None if the call reduces nothing."""
        how = _reduction_of(kwargs)
        if operands[0].ndim == 0:
            return None
        if name in _SUMS or how == "sum":
            return _Reduction(is_sum=True, scales=(self._records,))
        if name in _NONLINEAR_REDUCTIONS:
            return _Reduction(fault=f"it takes `{name}` over the whole batch")
        if name != "mean" and how not in ("mean", "batchmean"):
            return None
        has_soft_labels = name in _CLASS_LOSSES and operands[1].is_floating_point()
        if name in _DIVIDED_BY_WEIGHTS and kwargs.get("weight") is not None and not has_soft_labels:
            return _Reduction(fault=f"`{name}` with weight= divides by the batch's sum of weights")
        if name in _IGNORING_LABELS and not has_soft_labels:
            return _Reduction(fault=_TOKENS)
        if name == "ctc_loss":  # it divides each record by its own length
            return _Reduction(scales=(1,))
        divisor = len(operands[0]) if how == "batchmean" else operands[0].numel()
        if divisor == 0 or divisor % self._records:
            return _Reduction(fault=_TOKENS)
        return _Reduction(scales=(self._records / divisor,))

    def _combine(self, name: str, args: Sequence[Any], operands: list[Tensor]) -> _Reduction:
        """Classify a call that computes with values that are reduced already."""
        known = [self._reductions[one] for one in operands if one in self._reductions]
        joined = _Reduction(
            fault=next((one.fault for one in known if one.fault), None),
            is_sum=any(one.is_sum for one in known),
            scales=tuple(scale for one in known for scale in one.scales),
        )
        if joined.fault:
            return joined
        if any(one.numel() > 1 and one not in self._reductions for one in operands):
            return _Reduction(fault="a statistic of the whole batch enters the loss of each record")
        number = next((one for one in args if isinstance(one, int | float)), None)
        if name in _DIVISIONS and len(operands) > 1:
            return _Reduction(fault="it is divided by a tensor, such as a count of tokens")
        if name in _DIVISIONS and number:
            is_sum = joined.is_sum and number % self._records != 0
            return _Reduction(is_sum=is_sum, scales=tuple(one / number for one in joined.scales))
        if name in _PRODUCTS and isinstance(number, int):
            return replace(joined, scales=tuple(one * number for one in joined.scales))
        if name in _PRODUCTS and len(known) == 1:
            # Other factors are weights of terms, which a schedule may change from step to step.
            is_mean = joined.is_sum and math.isclose((number or 0) * self._records, 1)
            return _Reduction() if is_mean else joined
        if name in _LINEAR:
            return joined
        return replace(joined, fault=f"it applies `{name}` to a value of the whole batch")

    def _check_backward(self, losses: Any, gradient: Any) -> None:
        if gradient is not None:
            self.fault = "backward() got gradients in place of a scalar loss"
        for loss in _tensors([losses]):
            known = self._reductions[loss] if loss in self._reductions else _Reduction()
            first = self._scales.setdefault(len(known.scales), known.scales)
            if not all(map(math.isclose, first, known.scales)):
                self.fault = _SCALE
            self.fault = known.fault or (_SUM if known.is_sum else self.fault)


def _average_by_record(
    loss: Callable[..., Tensor], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Tensor:
    """Compute a class loss as the mean of each record's own mean.

    torch divides by the number of labels in the batch that are not ignored. The result here is the
    same unless a label is ignored, which no check of arguments and shapes could tell.
    """
    labels = args[1]
    losses = loss(*args, **{**kwargs, "size_average": None, "reduce": None, "reduction": "none"})
    counts = (labels != kwargs["ignore_index"]).reshape(len(labels), -1).sum(1)
    return torch.mean(losses.reshape(len(labels), -1).sum(1) / counts.clamp(min=1))


def _reduction_of(kwargs: Mapping[str, Any]) -> str | None:
    """The reduction that a call of a loss function asks for, also with deprecated arguments."""
    if kwargs.get("reduce") is False:
        return "none"
    return "sum" if kwargs.get("size_average") is False else kwargs.get("reduction")


def _tensors(values: Sequence[Any]) -> Iterator[Tensor]:
    for value in values:
        if isinstance(value, Tensor):
            yield value
        elif isinstance(value, list | tuple):
            yield from (one for one in value if isinstance(one, Tensor))


def _comes_from_layers(value: Tensor) -> bool:
    """Whether `value` depends on the output of a layer that has Opacus' hooks.

    Other values, such as a penalty on the weights, add nothing to the gradients of records.
    """
    waiting, seen = [value.grad_fn], set()
    while waiting:
        node = waiting.pop()
        if node is None or node in seen:
            continue
        if node.name() == "BackwardHookFunctionBackward":
            return True
        seen.add(node)
        waiting += (before for before, _ in node.next_functions)
    return False
