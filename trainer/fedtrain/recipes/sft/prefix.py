"""Computes the tokens with which all prompts begin only once in a pass.

The pass gets one row, with the prefix and then the rest of each record. A mask lets every token see
what it would have seen in a row of its own, so losses and gradients change only by rounding.

The prefix follows from the manifest's system prompt and the chat template, never from the records.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import nn

from fedtrain import compat
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.record_types import UnusableRecord, try_record
from fedtrain.recipes.sft.logits import shift_labels
from fedtrain.recipes.sft.template import ChatTemplate
from fedtrain.recipes.training.architectures import FIXED_ROPE
from fedtrain.recipes.training.batches import Batch
from fedtrain.recipes.training.packing import count_prefix_tokens

MODEL_TYPES = (
    *("gemma", "gemma3_text", "gpt2", "granite", "llama", "mistral"),
    *("olmo2", "phi3", "qwen2", "qwen3", "smollm3"),
)
"""Models whose tokens meet only in attention, which obeys the given mask and positions. That rules
out state-space layers, convolutions, ALiBi and experts. `tests/recipes/test_prefix.py` proves each.
"""

_QUESTIONS = ("What", "a", "1", "?")
"""With these and the EOS token, prompts differ from the first token that a question can change."""
_KEYS_PER_UNIT = 6
"""A layer with h hidden units has about 12 h² weights, and attention needs 2 h products for a key.
So attending to 6 h keys takes a token as long as the weights do."""


def find_prefix(tokenizer: Tokenizer, system_prompt: str | None) -> tuple[int, ...]:
    """The tokens before the first question, or none if the template cannot render one.

    Such a template may serve for plain texts; otherwise, reading the records reports its fault.
    """

    def encode_prompts() -> list[list[int]]:
        template = ChatTemplate(tokenizer)
        questions = filter(None, [*_QUESTIONS, tokenizer.eos_token])
        prompts = (template.make_up_prompt(system_prompt, question) for question in questions)
        options = {"add_special_tokens": not template.source, "verbose": False}
        return [tokenizer.encode(prompt, **options) for prompt in prompts]

    prompts = try_record(encode_prompts)
    if isinstance(prompts, UnusableRecord):
        return ()
    differing = (at for at, ids in enumerate(zip(*prompts, strict=False)) if len(set(ids)) > 1)
    return tuple(prompts[0][: next(differing, 0)])


def find_sharing_obstacle(model: Any, length: int, *, training: bool) -> str | None:
    """Why records of up to `length` tokens cannot share a prefix in `model`, or None."""
    config = model.config
    if model.device.type != "cpu":
        # A mask rules out flash attention, and the memory was fitted to passes without one.
        return "the model is on a GPU"
    if config.model_type not in MODEL_TYPES:
        return f"a {config.model_type} model is not known to allow it"
    return find_attention_obstacle(model, length, training=training)


def find_attention_obstacle(model: Any, length: float, *, training: bool) -> str | None:
    """The obstacles that depend neither on the device nor on the model's family."""
    config = model.config.get_text_config()
    looks_ahead = getattr(config, "use_bidirectional_attention", False)
    if compat.ATTENTION.get(config) != "sdpa" or hasattr(config, "is_causal") or looks_ahead:
        return "the model does not use its usual attention"
    if length > _get_window(config):
        return "the sliding window is shorter than recipe.maxLength"
    is_quantized = getattr(model.config, "quantization_config", None)
    if is_quantized and not getattr(model, "is_loaded_in_4bit", 0):
        return "the model's quantization may depend on the batch"
    return next(filter(None, (_inspect_layer(one, training) for one in model.modules())), None)


def _get_window(config: Any) -> float:
    return getattr(config, "sliding_window", None) or math.inf


def _inspect_layer(layer: nn.Module, training: bool) -> str | None:
    own = vars(layer)
    rope = own.get("rope_type", "default")  # Gemma 3 has one for each kind of layer
    if not set(rope.values() if isinstance(rope, dict) else [rope]) <= set(FIXED_ROPE):
        return "the rotary embedding depends on the longest text"
    if training and (layer.p if isinstance(layer, nn.Dropout) else own.get("attention_dropout")):
        return "each record needs its own dropout"
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedPrefix:
    """Joins batches for the model that has `config`; also in training if `can_train`."""

    tokens: Sequence[int]
    config: Any
    can_train: bool

    def join(self, batch: Batch) -> Batch:
        """One row with the same targets in the same order, or else `batch` if that is no slower."""
        rows, width = batch["input_ids"].shape
        if "attention_mask" not in batch or width > _get_window(self.config):
            return batch  # it is packed already, or needs the model's own mask
        shared, targets = count_prefix_tokens(batch, self.tokens), shift_labels(batch["labels"])
        if shared.count_nonzero() < 2:
            return batch
        # Nothing after a row's last target matters, not even the token that it predicts.
        is_needed = (targets != IGNORED).flip(1).cumsum(1).flip(1) > 0
        owners, positions = (is_needed & (torch.arange(width) >= shared[:, None])).nonzero().T
        length = int(shared.max())
        if self._estimate_cost(length + len(owners)) >= rows * self._estimate_cost(width):
            return batch
        # The prefix is taken from the row that has most of it.
        owners = torch.cat([shared.argmax().repeat(length), owners])
        positions = torch.cat([torch.arange(length), positions])
        sees = (owners[:, None] == owners) | (torch.arange(len(owners)) < shared[owners, None])
        return {
            "input_ids": batch["input_ids"][owners, positions][None],
            "position_ids": positions[None],
            "attention_mask": sees.tril()[None, None],
            "targets": targets[owners, positions][None],
        }

    def _estimate_cost(self, tokens: int) -> int:
        return tokens * (_KEYS_PER_UNIT * int(self.config.hidden_size) + tokens)


def plan_sharing(model: Any, tokens: Sequence[int]) -> SharedPrefix | None:
    """How batches share the prefix `tokens` in `model`, if they can."""
    if not tokens or find_sharing_obstacle(model, len(tokens), training=False):
        return None
    can_train = find_sharing_obstacle(model, len(tokens), training=True) is None
    return SharedPrefix(tokens=tokens, config=model.config, can_train=can_train)
