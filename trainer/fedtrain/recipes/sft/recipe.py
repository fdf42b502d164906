"""The recipe SFT, which learns the next token of answers or of plain text."""

import itertools
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from transformers import AutoModelForCausalLM
from transformers.models.auto.modeling_auto import MODEL_FOR_MASKED_LM_MAPPING_NAMES

from fedtrain.recipes.data import IGNORED, DataOptions
from fedtrain.recipes.sft.encoder import ExampleEncoder
from fedtrain.recipes.sft.logits import (
    compute_logits,
    find_head,
    needs_mask,
    score_logits,
    shift_labels,
    unmask_padding,
)
from fedtrain.recipes.sft.pieces import Pieces, plan_pieces
from fedtrain.recipes.sft.stop_tokens import choose_trained_rows, export_eos, find_stops
from fedtrain.recipes.sft.tokens import check_tokenizer
from fedtrain.recipes.training.batches import Batch, Record, split_record
from fedtrain.recipes.training.loading import load_pretrained, unsupported_error
from fedtrain.recipes.training.lora import add_lora
from fedtrain.recipes.training.recipe import Recipe, Sums
from fedtrain.recipes.training.settings import Tuning

_KIND = "a causal language model"


class SFT(Recipe):
    """`loss` is the mean over all learned tokens. `accuracy` is the share of records in which every
    learned token is the most likely one, so that greedy decoding gives the answer and stops. A
    record that was cut is never right, because its end is not tested."""

    name = "SFT"
    _head: Any = None
    _pieces: Pieces | None = None
    _needs_mask = True
    _stops: Sequence[int] = ()

    def load_model(
        self, folder: Path, tuning: Tuning, *, rank: int | None, bf16: bool
    ) -> tuple[Any, Any]:
        model, tokenizer, missing = load_pretrained(
            AutoModelForCausalLM, folder, tuning, _KIND, bf16=bf16, frozen=rank is not None
        )
        kind = model.config.model_type
        if kind in MODEL_FOR_MASKED_LM_MAPPING_NAMES and not getattr(
            model.config, "is_decoder", False
        ):
            problem = f"is a {kind} encoder, which sees the tokens it should predict"
            problem += " (try the recipes TextClassification and TokenClassification)"
            raise unsupported_error(problem, _KIND)
        if missing:
            raise unsupported_error(f"has no weights for {min(missing)}", _KIND)
        check_tokenizer(tokenizer)
        self._stops = find_stops(model, tokenizer)
        export_eos(model, tokenizer)
        if rank is None:
            return model, tokenizer
        rows = None if self._stops else choose_trained_rows(model, tokenizer, tuning)
        return add_lora(model, tuning, rank, "CAUSAL_LM", trainable_token_indices=rows), tokenizer

    def inspect_model(self) -> None:
        self._head = find_head(self.model)
        # Pieces save memory and cost time, and a CPU is short of time.
        if self._head is not None and self.model.device.type != "cpu":
            self._pieces = plan_pieces(self.model, self._head)
        # A private pass on the CPU relies on the mask, see `BatchInvariance`.
        self._needs_mask = self.model.device.type == "cpu" or needs_mask(self.model)

    def create_encoder(self, options: DataOptions) -> ExampleEncoder:
        return ExampleEncoder(self.tokenizer, options, self.args.system_prompt, self._stops)

    def count_targets(self, batch: Batch) -> torch.Tensor:
        return (shift_labels(batch["labels"]) != IGNORED).sum(dim=1)

    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        return _sum_by_row(self._score(model, batch)[0], batch)

    def _score(self, model: Any, batch: Batch) -> tuple[torch.Tensor, torch.Tensor]:
        batch = batch if self._needs_mask else unmask_padding(batch)
        if self._pieces is not None:
            return self._pieces.score(model, batch)
        return score_logits(*compute_logits(model, batch, self._head))

    @torch.no_grad()
    def predict(self, batch: Batch) -> Sequence[Any]:
        """For each row, the sum of the losses, and the numbers of learned and of wrong tokens."""
        losses, wrong = self._score(self.model, batch)
        values = torch.stack([losses.double(), torch.ones_like(losses), wrong], 1)
        return _sum_by_row(values, batch).tolist()

    def create_sums(self) -> Sums:
        return np.zeros(3)

    def count(self, sums: Sums, record: Record, predictions: Sequence[Any]) -> None:
        losses, learned, wrong = np.sum(predictions, axis=0)
        sums += losses, learned, learned > 0 and not wrong and "extra" not in record

    def summarize(self, sums: Sums, samples: int) -> dict[str, Any]:
        losses, tokens, right = torch.from_numpy(sums)
        loss = losses / tokens
        return {
            "loss": loss.item(),
            "perplexity": loss.exp().item(),
            "accuracy": right.item() / samples,
        }

    def preview(self, record: Record) -> Iterator[str]:
        yield "The first record as the model sees it, which learns [[this part]]:"
        for row in split_record(record):
            tokens, text = zip(row["input_ids"], row["labels"], strict=True), ""
            for is_learned, run in itertools.groupby(tokens, key=lambda pair: pair[1] != IGNORED):
                part = self.tokenizer.decode([label if is_learned else n for n, label in run])
                text += f"[[{part}]]" if is_learned else part
            yield text


def _sum_by_row(values: torch.Tensor, batch: Batch) -> torch.Tensor:
    """Add up `values`, which has an item for each learned token, within each row of `batch`."""
    rows = (shift_labels(batch["labels"]) != IGNORED).nonzero()[:, 0]
    return values.new_zeros(len(batch["labels"]), *values.shape[1:]).index_add(0, rows, values)
