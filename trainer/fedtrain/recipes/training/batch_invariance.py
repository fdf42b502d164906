"""Runs a batch so that each record's result is the same, bit for bit, whatever the others are.

Nearly the same would not do. The coordinator chooses the weights, and can make a gradient depend on
the last bit of a product; one more person in a batch would then change everybody's gradient. So a
matrix product covers the whole batch only if this machine has rounded a product of that shape, with
made-up numbers, exactly as it rounds a fixed tile. Otherwise it is computed tile by tile.

This holds for the layers of `architectures`, in float32 on the CPU, whose other operations are
either exactly rounded or work on one token at a time.
"""

import functools
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional
from torch.overrides import TorchFunctionMode

_TILE_ROWS = 64
"""Enough rows for a product with a frozen weight to run at nearly full speed."""

_ALIGNMENT = 16
"""Items whose sizes are multiples of this are all aligned alike in memory. With other sizes, single
values at the edges of a product are rounded differently, which a trial could miss."""

_APPROXIMATED = {
    functional.gelu: 1,
    functional.silu: 1,
    torch.tanh: 1,
    functional.binary_cross_entropy_with_logits: 2,
}
"""Functions that round the last values of a tensor, or of a thread's part of it, in another way
than the rest; each with its number of arguments that have a row for each record."""

_Layout = tuple[tuple[int, ...], tuple[int, ...]]
"""The shape and the strides of a tensor."""


class BatchInvariance(TorchFunctionMode):
    """The mode for a forward pass over a batch in which every row is a record, and has padding.

    views: for the `id` of each trained parameter, a view of shape [records, *shape]. The pass uses
    these instead, so that their gradients are those of the single records.
    """

    def __init__(self, views: Mapping[int, Tensor] | None = None) -> None:
        super().__init__()
        self._views = views or {}

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: Any,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        kwargs = kwargs or {}
        if func is functional.linear:
            return self._apply_linear(*args, **kwargs)
        if func is functional.scaled_dot_product_attention:
            return _attend(*args, **kwargs)
        if count := _APPROXIMATED.get(func):
            records = zip(*args[:count], strict=True)
            return torch.stack([func(*own, *args[count:], **kwargs) for own in records])
        return func(*args, **kwargs)

    def _apply_linear(self, inputs: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
        if (view := self._views.get(id(weight))) is None:
            outputs = _apply_weight(inputs.reshape(-1, inputs.shape[-1]), weight)
        else:
            outputs = _apply_weight(inputs.reshape(len(inputs), -1, inputs.shape[-1]), view)
        if bias is not None:
            outputs += self._views[id(bias)][:, None] if bias.requires_grad else bias
        return outputs.view(*inputs.shape[:-1], len(weight))


def _attend(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    *,
    attn_mask: Tensor,
    dropout_p: float,
    scale: float,
    is_causal: bool,
) -> Tensor:
    """`scaled_dot_product_attention`, as Transformers calls it for a batch with padding."""
    assert not is_causal, "the mask says what a token sees"
    scores = _apply_weight(query.flatten(0, 1), _pack(key.flatten(0, 1))) * scale
    # Padding beyond a sliding window sees no token at all, and must not become NaN.
    hidden = ~attn_mask & attn_mask.any(dim=-1, keepdim=True)
    scores = scores.view(*query.shape[:-1], -1).masked_fill(hidden, -math.inf)
    chances = functional.dropout(scores.softmax(dim=-1), dropout_p)
    outputs = _apply_weight(chances.flatten(0, 1), _pack(value.mT.flatten(0, 1)))
    return outputs.view(*query.shape[:-1], -1)


class _Product(torch.autograd.Function):
    """`inputs @ weight.mT`, with one frozen matrix, or with a matrix for each item of `inputs`."""

    @staticmethod
    def forward(context: Any, inputs: Tensor, weight: Tensor) -> Tensor:
        inputs = _pack(inputs)
        context.save_for_backward(inputs if context.needs_input_grad[1] else None, weight)
        return _multiply(inputs, weight.mT)

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, Tensor | None]:
        (inputs, weight), gradient = context.saved_tensors, _pack(gradient)
        return (
            _multiply(gradient, weight) if context.needs_input_grad[0] else None,
            _multiply(gradient.mT, inputs) if context.needs_input_grad[1] else None,
        )


_apply_weight: Callable[[Tensor, Tensor], Tensor] = _Product.apply


def _pack(tensor: Tensor) -> Tensor:
    """A tensor with the usual strides, which `contiguous` does not give a dimension of size 1."""
    return tensor.contiguous().view(-1).view(tensor.shape)


def _multiply(left: Tensor, right: Tensor) -> Tensor:
    """`left @ right`, in which an item of the first dimension is rounded as in a tile."""
    return _multiply_rows(left, right) if right.ndim == 2 else _multiply_matrices(left, right)


def _multiply_rows(rows: Tensor, matrix: Tensor) -> Tensor:
    if any(size % _ALIGNMENT for size in matrix.shape):
        raise RuntimeError(f"the size of a frozen layer is not a multiple of {_ALIGNMENT}")
    count = len(rows)
    if count % 4:  # the tokens that are learned would otherwise need a trial for each number
        return _multiply_rows(functional.pad(rows, (0, 0, 0, -count % 16)), matrix)[:count].clone()
    if not count or _rounds_like_tile(_describe(rows), _describe(matrix), torch.get_num_threads()):
        return torch.mm(rows, matrix)
    tiles = torch.split(functional.pad(rows, (0, 0, 0, -count % _TILE_ROWS)), _TILE_ROWS)
    return torch.cat([torch.mm(tile, matrix) for tile in tiles])[:count].clone()


def _multiply_matrices(left: Tensor, right: Tensor) -> Tensor:
    _, height, inner = left.shape
    if inner == 1:  # without a sum, there is only one way to round
        return left * right
    sizes = height * inner, inner * right.shape[2], height * right.shape[2]
    if not any(size % _ALIGNMENT for size in sizes) and _rounds_like_tile(
        _describe(left), _describe(right), torch.get_num_threads()
    ):
        return torch.bmm(left, right)
    pairs = zip(torch.split(left, 1), torch.split(right, 1), strict=True)
    return torch.cat([torch.bmm(_align(one), _align(other)) for one, other in pairs])


def _align(tensor: Tensor) -> Tensor:
    return tensor.clone() if tensor.data_ptr() % (4 * _ALIGNMENT) else tensor


def _describe(tensor: Tensor) -> _Layout:
    return tuple(tensor.shape), tensor.stride()


@functools.cache
def _rounds_like_tile(left: _Layout, right: _Layout, threads: int) -> bool:
    """Libraries choose their kernels by layouts, alignment and threads, and never by values."""
    (count, *item), is_shared = left[0], len(right[0]) == 2
    items = (tuple(item), left[1][1:]), (right[0][-2:], right[1][-2:])
    expanded = None if is_shared else right[1][0] == 0
    tile = _multiply_made_up(_TILE_ROWS if is_shared else 1, *items, expanded, threads)
    if tile is None:
        raise RuntimeError("this machine rounds a row of a matrix product by its position")
    return _multiply_made_up(count, *items, expanded, threads) == tile


@functools.cache
def _multiply_made_up(
    count: int, left: _Layout, right: _Layout, expanded: bool | None, threads: int
) -> int | None:
    """A hash of the product of `count` equal items, or None if their results are not all equal.

    expanded: whether the items' matrices are views of one, or None if there is only that one.
    """
    if expanded is None:
        matrices = _make_up(1, right)[0]
    else:
        matrices = _make_up(1, right).expand(count, -1, -1) if expanded else _make_up(count, right)
    results = (torch.mm if expanded is None else torch.bmm)(_make_up(count, left), matrices)
    return hash(results[0].numpy().tobytes()) if (results == results[0]).all() else None


def _make_up(count: int, layout: _Layout) -> Tensor:
    """`count` equal items of arbitrary numbers."""
    (shape, strides), numbers = layout, _draw_numbers()
    size = math.prod(shape)
    item = numbers.repeat(math.ceil(size / len(numbers)))[:size]
    return item.expand(count, size).contiguous().as_strided((count, *shape), (size, *strides))


@functools.cache
def _draw_numbers() -> Tensor:
    # The length is prime, so that the rows of a matrix that repeats them differ.
    return torch.randn(10007, generator=torch.Generator().manual_seed(0))
