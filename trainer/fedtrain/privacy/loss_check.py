"""Finds losses in which one record changes the gradients of the other records of its batch.

Clipping bounds a patient's influence only if the gradient of each record depends on that record
alone. In a batch of several records, that holds if the loss is the mean of one loss per record. It
does not hold if the loss is divided by something that depends on the batch, such as the sum of its
class weights or the number of its tokens, or if it is a sum, because Opacus assumes a mean.

`LossCheck` watches the torch calls of the script's loop, and follows each scalar from the call that
reduced the batch to `backward()`. It refuses what it cannot follow. It decides from arguments and
shapes, never from values, because a refusal that depends on a value would show that a certain
patient was drawn. It cannot see coupling before the reduction, as in contrastive losses. It notices
a scale that depends on the batch by comparing the batches of a round, so in a round of a single
batch it accepts no scale at all. A batch of one record needs no check.
"""

import math
from collections.abc import Callable, Iterator, Mapping, MutableMapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils.weak import WeakTensorKeyDictionary

from fedtrain.errors import ContractError
from fedtrain.log import log

_CLASS_LOSSES = {"cross_entropy", "nll_loss"}
_IGNORING_LABELS = {*_CLASS_LOSSES, "linear_cross_entropy"}
_DIVIDED_BY_WEIGHTS = {*_IGNORING_LABELS, "l1_loss", "mse_loss"}
_SUMS = {"sum", "nansum", "dot", "inner", "matmul"}
_DIVISIONS = {"div", "divide", "true_divide", "truediv", "itruediv"}
_PRODUCTS = {"mul", "multiply", "rmul", "imul"}
_LINEAR = {
    *("add", "radd", "iadd", "sub", "rsub", "isub", "neg", "stack", "cat", "sum", "mean"),
    *("to", "float", "double", "cpu", "cuda", "clone", "view", "reshape", "squeeze", "unsqueeze"),
}
_SUM = "it is a sum over the batch, or is not divided by the number of records"
_SCALE = "its scale changes from batch to batch, as with a mean over padded tokens"
_UNCOMPARED = (
    "it has a factor or a mean over further dimensions, and a round of a single batch cannot show "
    "that they are constant"
)
_TOKENS = "it is a mean over something other than the records, such as all tokens of the batch"
_WEIGHTS = "its weight= makes it divide by the batch's sum of weights"
_KEEP_WEIGHTS = "pass reduction='none' to the loss, and call .mean() on the result"
_SELECTION = "it selects records or tokens with a mask, so its divisor depends on the whole batch"
_UNKNOWN = "fedtrain cannot tell that it is the mean of one loss per record"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Reduction:
    """What is known about a value that was reduced over the batch.

    problem: why the value couples the records, if so. is_sum: whether it still needs a division
    by the number of records. scales: for each term, the weight of one of its elements times the
    number of records, which must be the same in every batch.
    """

    problem: str | None = None
    is_sum: bool = False
    scales: tuple[float, ...] = ()


class LossCheck(TorchFunctionMode):
    """Checks the losses of one round; call `begin` before each batch, and `end` after it.

    is_single_batch: whether the round may have no second batch to compare scales with. problem: why
    a loss of this round coupled its records, or None.
    """

    def __init__(self, *, is_single_batch: bool = False) -> None:
        super().__init__()
        self._is_single_batch = is_single_batch
        self.problem: str | None = None
        self._records = 0
        self._reductions: MutableMapping[Tensor, _Reduction] = WeakTensorKeyDictionary()
        self._scales: dict[int, tuple[float, ...]] = {}

    def begin(self, records: int) -> None:
        if records > 1:
            self._records = records
            self.__enter__()  # type: ignore[no-untyped-call]

    def end(self) -> None:
        if self._records:
            self._records = 0
            self.__exit__(None, None, None)  # type: ignore[no-untyped-call]

    def raise_problem(self) -> None:
        """Raises ContractError (LossUnsupported) if a loss of this round coupled its records."""
        if self.problem is not None:
            remedy = "use the mean of one loss per record, or pass microbatch=1"
            raise ContractError(
                "LossUnsupported",
                f"rnd.private: the privacy budget does not cover this loss, because "
                f"{self.problem}; {_KEEP_WEIGHTS if self.problem == _WEIGHTS else remedy}",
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
            self.problem = "batch normalization in training mode mixes the records of a batch"
        operands = list(_tensors([*args, *kwargs.values()]))
        is_reduced = any(operand in self._reductions for operand in operands)
        if name in _CLASS_LOSSES and not is_reduced and self._has_labels_by_record(args, kwargs):
            result = _average_by_record(func, args, kwargs)
            self._reductions[result] = _Reduction(scales=(1,))
            return result
        result = func(*args, **kwargs)
        if not (isinstance(result, Tensor) and result.requires_grad and operands):
            return result
        if is_reduced:
            self._reductions[result] = self._combine(name, args, operands)
        elif _is_selection(name, operands) and _comes_from_layers(result):
            # Refuse it whatever it selects, since its shape comes from the records' values.
            self._reductions[result] = _Reduction(problem=_SELECTION)
        elif result.numel() == 1 and _comes_from_layers(result):
            self._reductions[result] = self._reduce(name, operands, kwargs)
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

    def _reduce(self, name: str, operands: list[Tensor], kwargs: Mapping[str, Any]) -> _Reduction:
        """Classify a call that made a single number from the batch."""
        how = _reduction_of(kwargs)
        if name in _SUMS or how == "sum":
            return _Reduction(is_sum=True, scales=(self._records,))
        if name != "mean" and how not in ("mean", "batchmean"):
            return _Reduction(problem=_UNKNOWN)
        has_soft_labels = name in _CLASS_LOSSES and operands[1].is_floating_point()
        if name in _DIVIDED_BY_WEIGHTS and kwargs.get("weight") is not None and not has_soft_labels:
            return _Reduction(problem=_WEIGHTS)
        if name in _IGNORING_LABELS and not has_soft_labels:
            return _Reduction(problem=_TOKENS)
        if name == "ctc_loss":  # it divides each record by its own length
            return _Reduction(scales=(1,))
        divisor = len(operands[0]) if how == "batchmean" else operands[0].numel()
        if divisor == 0 or divisor % self._records:
            return _Reduction(problem=_TOKENS)
        return _Reduction(scales=(self._records / divisor,))

    def _combine(self, name: str, args: Sequence[Any], operands: list[Tensor]) -> _Reduction:
        """Classify a call that computes with values that are reduced already."""
        known = [self._reductions[one] for one in operands if one in self._reductions]
        joined = _Reduction(
            problem=next((one.problem for one in known if one.problem), None),
            is_sum=any(one.is_sum for one in known),
            scales=tuple(scale for one in known for scale in one.scales),
        )
        if joined.problem:
            return joined
        others = [one for one in operands if one not in self._reductions]
        if any(one.numel() > 1 for one in others):
            return _Reduction(problem="it combines a value of the whole batch with another tensor")
        if any(map(_comes_from_layers, others)):
            return _Reduction(problem=_UNKNOWN)
        if name in _DIVISIONS | _PRODUCTS:
            number = next((one for one in args if isinstance(one, int | float)), None)
            if number is None:
                return _Reduction(problem="it is scaled by a tensor, such as a count of tokens")
            factor = number if name in _PRODUCTS else 1 / number if number else math.inf
            return self._scale(joined, factor)
        if name in _LINEAR:
            return joined
        return _Reduction(problem=f"it applies `{name}` to a value of the whole batch")

    def _scale(self, known: _Reduction, factor: float) -> _Reduction:
        """Multiply by a number; dividing by a multiple of the records turns a sum into a mean."""
        length = 1 / abs(factor * self._records) if factor else 0.0
        divides = length >= 0.5 and math.isclose(length, round(length))
        scales = tuple(scale * factor for scale in known.scales)
        return _Reduction(is_sum=known.is_sum and not divides, scales=scales)

    def _check_backward(self, losses: Any, gradient: Any) -> None:
        if gradient is not None:
            self.problem = "backward() got gradients in place of a scalar loss"
        for loss in _tensors([losses]):
            known = self._reductions.setdefault(loss, _Reduction(problem=_UNKNOWN))
            first = self._scales.setdefault(len(known.scales), known.scales)
            if not all(map(math.isclose, first, known.scales)):
                self.problem = _SCALE
            if self._is_single_batch and not all(math.isclose(one, 1) for one in known.scales):
                self.problem = _UNCOMPARED
            self.problem = known.problem or (_SUM if known.is_sum else self.problem)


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
        is_weighted = name in _CLASS_LOSSES and kwargs.get("weight") is not None
        if is_weighted and _reduction_of(kwargs) == "mean" and args[1].numel() == 1:
            log(f"with microbatch=1, the class weights of {name} have no effect; {_KEEP_WEIGHTS}")
        return func(*args, **kwargs)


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


def _is_selection(name: str, operands: list[Tensor]) -> bool:
    has_mask = any(one.dtype == torch.bool for one in operands[1:])
    return has_mask and name in ("getitem", "masked_select")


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
