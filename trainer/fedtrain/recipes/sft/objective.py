"""SFT's loss: the cross entropy of each learned token, given the true tokens before it."""

from typing import Any, Protocol

import torch

from fedtrain.contract import USUAL_LENGTH
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.sft.encoder_decoder import add_decoder_inputs
from fedtrain.recipes.sft.logits import (
    compute_logits,
    find_head,
    needs_mask,
    score_logits,
    shift_labels,
    unmask_padding,
)
from fedtrain.recipes.sft.pieces import Pieces, plan_pieces
from fedtrain.recipes.sft.prefix import SharedPrefix, find_prefix, plan_sharing
from fedtrain.recipes.sft.prefix_cache import PrefixCache, can_cache
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.training.batches import Batch
from fedtrain.recipes.training.loaded_model import LoadedModel
from fedtrain.recipes.training.objective import Objective


class LanguageModel(LoadedModel[SFTSettings], Protocol):
    has_encoder: bool
    keeps_whole: bool


class NextTokenObjective(Objective):
    """Steps and tests share the ways to compute logits, and the loss of `score_logits`."""

    recipe: LanguageModel

    def __init__(self, recipe: LanguageModel) -> None:
        super().__init__(recipe)
        self.has_separate_answers = recipe.has_encoder
        self._head: Any = None
        self._pieces: Pieces | None = None
        self._widest_unpieced = 0
        self._shared: SharedPrefix | None = None
        self._cache: PrefixCache | None = None
        self._needs_mask = True

    def inspect_model(self) -> None:
        recipe, model = self.recipe, self.recipe.model
        if recipe.context.is_initial:
            return  # The probes only choose how to compute, and this task computes nothing.
        has_encoder, is_cpu = recipe.has_encoder, model.device.type == "cpu"
        self._head = model.get_output_embeddings() if has_encoder else find_head(model)
        # Pieces save memory and cost time, and a CPU is short of time, except for a long row.
        self._widest_unpieced = USUAL_LENGTH if is_cpu and recipe.keeps_whole else 0
        if self._head is not None and (recipe.keeps_whole or not is_cpu):
            self._pieces = plan_pieces(model, self._head)
        # A private pass on the CPU relies on the mask, see `BatchInvariance`.
        self._needs_mask = has_encoder or is_cpu or recipe.settings.images or needs_mask(model)
        prefix = find_prefix(recipe.tokenizer, recipe.settings.system_prompt)
        # Sharing joins records into one row, in which a NaN would reach other people's scores.
        if not recipe.context.has_budget and not recipe.settings.images:
            self._shared = plan_sharing(model, prefix)
        if recipe.settings.cache_prefix and can_cache(model, prefix, recipe.settings):
            self.cached_prefix = prefix

    def begin_private_step(self) -> None:
        if self.cached_prefix:
            self._cache = PrefixCache(self.recipe.model, self.cached_prefix)

    def count_targets(self, batch: Batch) -> torch.Tensor:
        labels = batch["labels"] if self.has_separate_answers else shift_labels(batch["labels"])
        return (labels != IGNORED).sum(dim=1)

    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        inputs = batch
        if self._cache is not None:
            inputs = self._cache.shorten(batch)
        elif self.may_mix_rows and self._shared and self._shared.can_train:
            inputs = self._shared.join(batch)
        losses, _ = self._score(model, inputs)
        return sum_by_row(losses, self.count_targets(batch))

    def score_test(self, batch: Batch) -> tuple[torch.Tensor, torch.Tensor]:
        """`score_logits` of the learned tokens, whatever the steps minimize."""
        inputs = self._shared.join(batch) if self._shared else batch
        return self._score(self.recipe.model, inputs)

    def _score(self, model: Any, batch: Batch) -> tuple[torch.Tensor, torch.Tensor]:
        if not self._needs_mask:
            batch = unmask_padding(batch)
        if self.has_separate_answers:
            batch = add_decoder_inputs(batch, self.recipe.model.config.decoder_start_token_id)
        width = batch.get("labels", batch["input_ids"]).shape[1]
        if self._pieces is not None and width > self._widest_unpieced:
            return self._pieces.score(model, batch)
        return score_logits(*compute_logits(model, batch, self._head))


def sum_by_row(values: torch.Tensor, counts: torch.Tensor) -> torch.Tensor:
    """Add up `values`, which has an item for each learned token, within rows of `counts` items."""
    rows = torch.repeat_interleave(counts)
    return values.new_zeros(len(counts), *values.shape[1:]).index_add(0, rows, values)
