"""Attention within each record of a packed row, without a dense mask.

Transformers turns a packed row into a mask of tokens by tokens, with which attention computes all
pairs and then discards most. Here its mask becomes a `RecordMask`, and a kernel computes only the
pairs within records. Whatever we do not recognize in a mask or a layer keeps the dense mask.
"""

import contextlib
import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional
from torch.nn.attention import SDPBackend, sdpa_kernel, varlen
from transformers import AttentionInterface
from transformers.integrations.sdpa_attention import sdpa_attention_forward
from transformers.masking_utils import ALL_MASK_ATTENTION_FUNCTIONS, sdpa_mask

_HARMLESS = {
    *("scaling", "position_ids", "use_cache", "cache_position", "logits_to_keep", "return_dict"),
    *("is_causal", "sliding_window"),  # SDPA takes both from the mask, and so do we
}
"""The arguments of a layer with which attention is still a plain softmax over the mask's keys."""


class PackedRow:
    """Consecutive records, in which a token sees itself and at most `window` - 1 before it."""

    def __init__(self, lengths: Sequence[int], window: int | None, device: torch.device) -> None:
        self.lengths, self.longest = list(lengths), max(lengths)
        self.window = window if window is not None and window < self.longest else None
        ends = itertools.accumulate(lengths, initial=0)
        self.bounds = torch.tensor(list(ends), dtype=torch.int32, device=device)


Kernel = Callable[[Tensor, Tensor, Tensor, PackedRow, float | None], Tensor]
"""Takes queries, keys and values of shape (1, heads, tokens, size) and the scale, and returns
(1, tokens, heads, size), as the attention functions of Transformers do."""


def attend_varlen(
    query: Tensor, key: Tensor, value: Tensor, row: PackedRow, scale: float | None
) -> Tensor:
    """One call of FlashAttention for all records (Dao 2023)."""
    flat = [one.squeeze(0).transpose(0, 1) for one in (query, key, value)]
    bounds, longest = row.bounds, row.longest
    before = -1 if row.window is None else row.window - 1
    options: dict[str, Any] = {"scale": scale, "window_size": (before, 0), "enable_gqa": True}
    with sdpa_kernel(SDPBackend.FLASH_ATTENTION):
        attended = varlen.varlen_attn(
            flat[0], flat[1], flat[2], bounds, bounds, longest, longest, **options
        )
    assert isinstance(attended, Tensor)
    return attended.unsqueeze(0)


def attend_separately(
    query: Tensor, key: Tensor, value: Tensor, row: PackedRow, scale: float | None
) -> Tensor:
    """One call of SDPA for each record, which works on any card and in float32."""
    # Without FlashAttention, grouped heads would make SDPA store all its scores.
    if (groups := query.shape[1] // key.shape[1]) > 1:
        key, value = (one.repeat_interleave(groups, dim=1) for one in (key, value))
    split = (torch.split(one, row.lengths, dim=2) for one in (query, key, value))
    attended = []
    for length, queries, keys, values in zip(row.lengths, *split, strict=True):
        mask = None
        if row.window is not None and length > row.window:
            mask = query.new_ones(length, length, dtype=torch.bool).tril().triu(1 - row.window)
        own = functional.scaled_dot_product_attention(
            queries, keys, values, mask, is_causal=mask is None, scale=scale
        )
        attended.append(own.transpose(1, 2))
    return torch.cat(attended, dim=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Layer:
    """All that a kernel's arguments depend on, besides the records."""

    heads: int
    key_heads: int
    key_size: int
    value_size: int
    dtype: torch.dtype
    scale: float | None
    has_window: bool


class RecordAttention:
    """Gives the layers of a model to `kernel`; without one, they are only noted in `layers`.

    `obstacles` says why some layers keep the dense mask.
    """

    def __init__(self, kernel: Kernel | None = None) -> None:
        self.kernel = kernel
        self.layers: set[Layer] = set()
        self.obstacles: set[str] = set()
        # This stays, because the backward pass may compute a layer again. Other masks pass through.
        AttentionInterface.register("sdpa", _attend)

    @contextlib.contextmanager
    def replace_masks(self) -> Iterator[None]:
        """Within this, a forward pass over a packed row gets a `RecordMask` where it can."""
        ALL_MASK_ATTENTION_FUNCTIONS["sdpa"] = self._create_mask
        try:
            yield
        finally:
            ALL_MASK_ATTENTION_FUNCTIONS.pop("sdpa")

    def _create_mask(self, **arguments: Any) -> RecordMask | Tensor | None:
        if (row := _find_row(**arguments)) is None:
            self.obstacles.add("its mask is unusual")
            return sdpa_mask(**arguments)
        return RecordMask(self, row, arguments)


class RecordMask:
    """Stands for the result of `sdpa_mask(**arguments)`, which is built if a layer needs it."""

    def __init__(
        self, attention: RecordAttention, row: PackedRow, arguments: dict[str, Any]
    ) -> None:
        self.attention, self.row, self._arguments = attention, row, arguments
        self.has_window = arguments.get("local_size") is not None

    @functools.cached_property
    def dense(self) -> Tensor | None:
        return sdpa_mask(**self._arguments)

    def __getitem__(self, index: tuple[slice, ...]) -> RecordMask | Tensor | None:
        """Gemma 4 cuts its masks to the tokens whose logits it keeps, which usually are all."""
        if all(part in (slice(None), slice(0, None)) for part in index):
            return self
        return None if self.dense is None else self.dense[index]


def _find_row(
    *,
    mask_function: Callable[..., Tensor],
    batch_size: int,
    q_length: int,
    kv_length: int,
    device: torch.device,
    attention_mask: Tensor | None = None,
    local_size: int | None = None,
    use_vmap: bool = False,
    **_: Any,
) -> PackedRow | None:
    """The records that a mask describes, or None if it is more than causal within each of them.

    This asks the mask itself about both ends of what each token sees, and so needs no knowledge of
    the model. `use_vmap` means that the model has added a pattern of its own.
    """
    if batch_size != 1 or q_length != kv_length or attention_mask is not None or use_vmap:
        return None
    tokens = torch.arange(q_length, device=device)
    zero, last = tokens.new_zeros(1), q_length - 1

    def sees(keys: Tensor) -> Tensor:
        exists = (keys >= 0) & (keys <= last)
        return exists & mask_function(zero, zero, tokens, keys.clamp(0, last))

    begins = ~sees(tokens - 1)
    first = torch.where(begins, tokens, 0).cummax(0).values
    if local_size is not None:
        first = torch.maximum(first, tokens - local_size + 1)
    is_plain = sees(first) & sees(tokens) & ~sees(first - 1) & ~sees(tokens + 1)
    begins, is_plain = torch.stack([begins, is_plain]).cpu()
    if not is_plain.all():
        return None
    starts = [*begins.nonzero()[:, 0].tolist(), q_length]
    return PackedRow([end - start for start, end in itertools.pairwise(starts)], local_size, device)


def _attend(
    module: Any, query: Tensor, key: Tensor, value: Tensor, attention_mask: Any, **options: Any
) -> tuple[Tensor, None]:
    """The attention function of Transformers for "sdpa", which also understands a `RecordMask`."""
    if not isinstance(attention_mask, RecordMask):
        return sdpa_attention_forward(module, query, key, value, attention_mask, **options)
    mask, attention, scale = attention_mask, attention_mask.attention, options.get("scaling")
    if obstacle := _find_obstacle(query, key, mask.row, options):
        attention.obstacles.add(obstacle)
        return sdpa_attention_forward(module, query, key, value, mask.dense, **options)
    # Autocast does this for SDPA, but does not know `varlen_attn`.
    if torch.is_autocast_enabled(query.device.type):
        dtype = torch.get_autocast_dtype(query.device.type)
        query, key, value = query.to(dtype), key.to(dtype), value.to(dtype)
    layer = Layer(
        heads=query.shape[1],
        key_heads=key.shape[1],
        key_size=key.shape[3],
        value_size=value.shape[3],
        dtype=query.dtype,
        scale=scale,
        has_window=mask.has_window,
    )
    attention.layers.add(layer)
    if attention.kernel is None:
        return sdpa_attention_forward(module, query, key, value, mask.dense, **options)
    return attention.kernel(query, key, value, mask.row, scale), None


def _find_obstacle(
    query: Tensor, key: Tensor, row: PackedRow, options: dict[str, Any]
) -> str | None:
    """Why a layer needs the dense mask, or None."""
    if obstacle := find_unusual_option(options):
        return obstacle
    tokens = sum(row.lengths)
    if query.shape[0] != 1 or query.shape[2] != tokens or key.shape[2] != tokens:
        return "its keys are not those of the row"
    return None


def find_unusual_option(options: dict[str, Any]) -> str | None:
    """Why a layer's attention is more than a plain softmax, such as with a soft cap, or None."""
    if options.get("dropout"):
        return "it has dropout"
    for name, value in options.items():
        is_set = value is not None and value is not False
        if is_set and name != "dropout" and name not in _HARMLESS:
            return f"it takes the argument {name}"
    return None
