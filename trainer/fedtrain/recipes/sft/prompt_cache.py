"""Reads the tokens with which all prompts begin only once, before their answers are generated.

A batch keeps its padding, mask and positions, and only takes its first columns from the cache. So
every token sees what it would have seen anyway, and answers change only by rounding. The prefix
follows from the records, which rules it out with a privacy budget.
"""

import itertools
import math
from collections.abc import Callable, Sequence
from typing import Any

import torch
from transformers.cache_utils import DynamicCache, DynamicLayer

from fedtrain.recipes.sft.prefix import find_attention_obstacle
from fedtrain.recipes.training.batches import find_best_cut
from fedtrain.recipes.training.loading import get_logit_tolerance

Ids = Sequence[int]
Inputs = dict[str, Any]


class PromptCache:
    """The keys and values of a pass over one row, which hold until the weights change."""

    def __init__(self, cache: Any) -> None:
        self._length = cache.get_seq_length()
        self._states = [(layer.keys[0], layer.values[0]) for layer in cache.layers]

    def read_rest(self, inputs: Inputs, run: Callable[[Inputs], Any], waste: float) -> Any:
        """The last logits and the cache of a first pass, whose longest prompt comes first.

        The shorter prompts get a pass of their own, if that saves more than `waste` tokens.
        """
        cut = find_best_cut(inputs["attention_mask"].sum(dim=1).tolist())
        if cut.saved_tokens <= waste:
            return run(self.shorten(inputs))
        output, shorter = (
            run(self.shorten({name: values[rows] for name, values in inputs.items()}))
            for rows in (slice(cut.position), slice(cut.position, None))
        )
        output.logits = torch.cat([output.logits[:, -1:], shorter.logits[:, -1:]])
        for layer, other in zip(output["cache"].layers, shorter["cache"].layers, strict=True):
            layer.keys = torch.cat([layer.keys, other.keys])
            layer.values = torch.cat([layer.values, other.values])
        return output

    def shorten(self, inputs: Inputs) -> Inputs:
        """The inputs with a cache in place of the columns that have only padding and the prefix.

        A shorter row has less of the prefix there, so the pass computes the rest of it.
        """
        columns = int((inputs["position_ids"] < self._length).all(dim=0).sum())
        positions, cache = inputs["position_ids"][:, :columns], DynamicCache()
        for layer, states in enumerate(self._states):
            keys, values = (one[:, positions].transpose(0, 1) for one in states)
            cache.update(keys, values, layer)
        rest = {name: inputs[name][:, columns:] for name in ("input_ids", "position_ids")}
        return inputs | rest | {"cache": cache}


def find_common_prefix(prompts: Sequence[Ids]) -> Ids:
    """It never has the last token of a prompt, whose logits begin the answer."""
    columns = zip(*(prompt[:-1] for prompt in prompts), strict=False)
    return [ids[0] for ids in itertools.takewhile(lambda ids: len(set(ids)) == 1, columns)]


def find_cache_obstacle(
    model: Any, text: Ids, begin: Callable[[Sequence[Ids]], Inputs], run: Callable[[Inputs], Any]
) -> str | None:
    """Why `model` cannot use a `PromptCache`, or None if a trial gives the logits of whole prompts.

    Args:
        text: The trial reads its first tokens, because a model magnifies rounding in random ones.
        begin: Makes the inputs of a first pass.
        run: Makes a pass.
    """
    if getattr(model.config.get_text_config(), "sliding_window", None):
        return "the model has a sliding window"
    if obstacle := find_attention_obstacle(model, math.inf, training=False):
        return obstacle
    tokens = list(itertools.islice(itertools.cycle(text), 6))
    inputs = begin([tokens, tokens[:5]])
    cache = run(begin([tokens[:4]])).get("cache")
    # Subclasses hold further states, or forget old tokens.
    if type(cache) is not DynamicCache or set(map(type, cache.layers)) != {DynamicLayer}:
        return "the model's cache does not simply hold the keys and values of each token"
    expected = run(inputs).logits[:, -1].float()
    try:
        found = run(PromptCache(cache).shorten(inputs)).logits[:, -1].float()
    except torch.OutOfMemoryError:
        raise
    except Exception as error:  # Its message could quote a record's tokens.
        return f"a trial with a cache raised {type(error).__name__}"
    is_close = found.dist(expected) <= get_logit_tolerance(model) * expected.norm()
    return None if is_close else "a trial with a cache gave other logits"
