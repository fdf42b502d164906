"""Decodes a stretch of tokens on a GPU, by replaying one pass from a CUDA graph.

A graph has fixed shapes, so during a stretch finished rows stay in the batch, and the cache has
room for all its tokens from the start. Afterwards, ordinary passes can continue with that cache.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional
from transformers.cache_utils import (
    DynamicCache,
    DynamicLayer,
    DynamicSlidingWindowLayer,
    StaticLayer,
)

from fedtrain.recipes.sft.prompt_cache import Ids, Inputs
from fedtrain.recipes.training import cuda_graphs
from fedtrain.recipes.training.loading import get_logit_tolerance
from fedtrain.recipes.training.packing import describe_error

SHORTEST, LONGEST = 8, 128
"""The tokens of a stretch. Its capture takes as long as a few ordinary passes, and finished rows
leave the batch only after it."""

RunPass = Callable[[Inputs], Any]


def decode_stretch(run: RunPass, inputs: Inputs, steps: int, stops: Collection[int]) -> Tensor:
    """The next tokens of each row: `steps` of them, or fewer once every row has had a stop token.

    Args:
        inputs: Those of an ordinary pass over one new token a row. Their cache grows by a token for
            each one that is returned.
    """
    cache, ids, positions = inputs["cache"], inputs["input_ids"], inputs["position_ids"]
    past = inputs["attention_mask"].shape[1] - 1
    # Attention would copy a mask in every layer unless its width is a multiple of 16.
    width = past + steps + -(past + steps) % 16
    mask = functional.pad(inputs["attention_mask"], (0, width - past - 1), value=1)
    for at in range(len(cache.layers)):  # one at a time, so that there is never a second cache
        cache.layers[at] = _fix_layer(cache.layers[at], past, width)
    fixed = inputs | {"input_ids": ids.clone(), "position_ids": positions.clone()}
    fixed["attention_mask"] = mask

    def take_step() -> None:
        fixed["input_ids"].copy_(run(fixed).logits[:, -1:].argmax(dim=-1))
        fixed["position_ids"].add_(1)

    with _without_cached_casts():
        cuda_graphs.warm_up(take_step)
        graph, _ = cuda_graphs.capture(take_step)
    stop_ids = ids.new_tensor(sorted(stops))
    tokens = [fixed["input_ids"].clone()]
    has_stopped = torch.isin(tokens[-1], stop_ids)
    while len(tokens) < steps and not has_stopped.all():
        graph.replay()
        tokens.append(fixed["input_ids"].clone())
        has_stopped |= torch.isin(tokens[-1], stop_ids)
    for at in range(len(cache.layers)):
        cache.layers[at] = _release_layer(cache.layers[at], past + len(tokens))
    return torch.cat(tokens, dim=1)


def _without_cached_casts() -> torch.autocast:
    """Autocast would hand a graph's copies of the weights on to later passes, and the reverse."""
    is_on, dtype = torch.is_autocast_enabled("cuda"), torch.get_autocast_dtype("cuda")
    return torch.autocast("cuda", dtype, enabled=is_on, cache_enabled=False)


def _fix_layer(layer: Any, past: int, width: int) -> StaticLayer:
    """What a sliding window has forgotten becomes zeros, which its mask hides."""
    forgotten = past - layer.keys.shape[2]
    states = (functional.pad(one, (0, 0, forgotten, 0)) for one in (layer.keys, layer.values))
    fixed = StaticLayer(width)
    fixed.update(*states)
    return fixed


def _release_layer(fixed: Any, length: int) -> DynamicLayer:
    layer = DynamicLayer()  # type: ignore[no-untyped-call]
    layer.update(fixed.keys[:, :, :length], fixed.values[:, :, :length])
    return layer


def find_obstacle(model: Any, begin: Callable[[Sequence[Ids]], Inputs], run: RunPass) -> str | None:
    """Why `model` cannot decode from a graph, or None. `begin` makes the inputs for prompts."""
    prompts = [[1, 2, 3, 4, 5], [5, 3]]
    cache = run(begin(prompts)).get("cache")
    # Subclasses hold further states.
    kinds = {DynamicLayer, DynamicSlidingWindowLayer}
    if type(cache) is not DynamicCache or not set(map(type, cache.layers)) <= kinds:
        return "the model's cache does not simply hold the keys and values of each token"

    def append(tokens: list[list[int]]) -> Inputs:
        for prompt, own in zip(prompts, tokens, strict=True):
            prompt += own
        whole = begin(prompts)
        last = {name: whole[name][:, -1:] for name in ("input_ids", "position_ids")}
        return whole | last | {"cache": cache}

    try:
        tokens = decode_stretch(run, append([[3], [4]]), steps=3, stops=())
        found = run(append(tokens.tolist())).logits[:, -1].float()
    except torch.OutOfMemoryError:
        raise
    except Exception as error:  # Whatever this model or card raises, ordinary passes may work.
        return f"a trial raised {describe_error(error)}"
    expected = run(begin(prompts)).logits[:, -1].float()
    is_close = found.dist(expected) <= get_logit_tolerance(model) * expected.norm()
    return None if is_close else "a trial gave other logits"
