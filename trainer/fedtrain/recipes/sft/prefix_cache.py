"""`recipe.cachePrefix`: private passes read the prefix's keys and values from a cache.

The cache depends only on the manifest and the weights, and no gradient flows into it. Records keep
rows of their own, so each gradient still depends on no other record.
"""

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor
from transformers import DynamicCache

from fedtrain.distributed.collective import get_rank
from fedtrain.log import log
from fedtrain.recipes.settings import Settings
from fedtrain.recipes.sft.logits import shift_labels
from fedtrain.recipes.sft.prefix import find_sharing_obstacle
from fedtrain.recipes.training.batches import Batch
from fedtrain.recipes.training.loading import count_vocabulary, limit_length
from fedtrain.recipes.training.packing import has_prefix

_KEY_MULTIPLE = 4
"""With other numbers of keys, `BatchInvariance` would multiply head by head."""


class PrefixCache(DynamicCache):
    """The keys and values of `tokens` under the current weights, which no pass adds to."""

    def __init__(self, model: Any, tokens: Sequence[int]) -> None:
        super().__init__()
        self._tokens, self._padding = tokens, -len(tokens) % _KEY_MULTIPLE
        found = DynamicCache()
        with torch.no_grad():
            model(input_ids=torch.tensor([tokens]), cache=found, use_cache=True, logits_to_keep=1)
        layers: Any = found.layers
        self._states = [(self._pad(layer.keys), self._pad(layer.values)) for layer in layers]

    def _pad(self, states: Tensor) -> Tensor:
        return torch.nn.functional.pad(states, (0, 0, self._padding, 0))

    def update(
        self, key_states: Tensor, value_states: Tensor, layer_idx: int, *_: Any, **__: Any
    ) -> tuple[Tensor, Tensor]:
        keys, values = (one.expand(len(key_states), -1, -1, -1) for one in self._states[layer_idx])
        return torch.cat([keys, key_states], dim=2), torch.cat([values, value_states], dim=2)

    def shorten(self, batch: Batch) -> dict[str, Any]:
        """The batch with this cache in place of the prefix, if all its rows begin with that.

        `Grouping` never mixes such rows with others. The last column has no target, and goes too.
        """
        if not has_prefix(batch, self._tokens):
            return batch
        start, end = len(self._tokens), batch["input_ids"].shape[1] - 1
        queries, keys = torch.arange(start, end), torch.arange(-self._padding, end)
        return {
            "input_ids": batch["input_ids"][:, start:end],
            "position_ids": queries[None],
            "attention_mask": ((keys >= 0) & (keys <= queries[:, None]))[None, None],
            "targets": shift_labels(batch["labels"])[:, start:end],
            "cache": self,
        }


def can_cache(model: Any, tokens: Sequence[int], settings: Settings) -> bool:
    """Whether private passes can take the prefix `tokens` from a cache; the log says why not."""
    length = limit_length(model, settings.max_length)
    obstacle = find_sharing_obstacle(model, length, training=True)
    if settings.gradient_checkpointing:  # Transformers then ignores a cache
        obstacle = obstacle or "gradientCheckpointing is set"
    if not 0 < len(tokens) < length - 1 or max(tokens) >= count_vocabulary(model):
        obstacle = obstacle or "the system prompt and the template give no usable prefix"
    if obstacle and get_rank() == 0:
        log(f"recipe.cachePrefix has no effect, so the gradients are exact: {obstacle}")
    return obstacle is None
