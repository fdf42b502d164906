"""The recipe SFT, which learns the next token of answers or of plain text."""

import functools
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from transformers import AutoConfig
from transformers.models.auto.modeling_auto import MODEL_FOR_MASKED_LM_MAPPING_NAMES

from fedtrain.contract import TOOL_CALL_METRIC, Role
from fedtrain.recipes.data import IGNORED, DataOptions
from fedtrain.recipes.data.counts import NOTABLE_SHARE
from fedtrain.recipes.sft.answers import AnswerScorer, describe_empty, select_tests
from fedtrain.recipes.sft.calls import count_right
from fedtrain.recipes.sft.encoder import ExampleEncoder
from fedtrain.recipes.sft.encoder_decoder import add_decoder_inputs, check_encoder_decoder
from fedtrain.recipes.sft.logits import (
    compute_logits,
    find_head,
    needs_mask,
    score_logits,
    shift_labels,
    unmask_padding,
)
from fedtrain.recipes.sft.model_class import choose_class
from fedtrain.recipes.sft.pieces import Pieces, plan_pieces
from fedtrain.recipes.sft.prefix import SharedPrefix, find_prefix, plan_sharing
from fedtrain.recipes.sft.prefix_cache import PrefixCache, can_cache
from fedtrain.recipes.sft.preview import show_record
from fedtrain.recipes.sft.questions import Question, is_cut, read_calls, read_question
from fedtrain.recipes.sft.serving import create_serving_files
from fedtrain.recipes.sft.stop_tokens import choose_trained_rows, export_eos, find_stops
from fedtrain.recipes.sft.text_scores import SUMS, build_counts
from fedtrain.recipes.sft.thinking import apply_thinking
from fedtrain.recipes.sft.tokens import check_tokenizer
from fedtrain.recipes.training.batches import Batch, Record, Records
from fedtrain.recipes.training.loading import (
    NO_CODE,
    explain_failure,
    load_pretrained,
    unsupported_error,
)
from fedtrain.recipes.training.lora import add_lora
from fedtrain.recipes.training.recipe import Recipe, Sums
from fedtrain.recipes.training.settings import Tuning
from fedtrain.supervisor.task_reader import read_task

_KIND = "a causal language model or an encoder-decoder model"


class SFT(Recipe):
    """`loss` is the mean over all learned tokens. `accuracy` is the share of records in which every
    learned token is the most likely one, so that greedy decoding gives the answer and stops. A
    record that was cut is never right, because its end is not tested. `TOOL_CALL_METRIC` is the
    same share of tool calls."""

    name = "SFT"
    _head: Any = None
    _pieces: Pieces | None = None
    _shared: SharedPrefix | None = None
    _cache: PrefixCache | None = None
    _needs_mask = True
    _stops: Sequence[int] = ()
    _warnings: Sequence[str] = ()

    def load_model(
        self, folder: Path, tuning: Tuning, *, rank: int | None, bf16: bool
    ) -> tuple[Any, Any]:
        # Loading BART as a causal model would drop its encoder, and rewrite its config to match.
        with explain_failure(_KIND):
            config = AutoConfig.from_pretrained(folder, **NO_CODE)
        self.has_separate_answers = has_encoder = bool(config.is_encoder_decoder)
        if has_encoder:
            check_encoder_decoder(config, self.args, tuning)
        auto_class = choose_class(config, tuning.adapter, old=self.began_before_0_5)
        model, tokenizer, missing = load_pretrained(
            auto_class, folder, tuning, _KIND, bf16=bf16, frozen=rank is not None
        )
        kind = model.config.model_type
        has_decoder = has_encoder or getattr(model.config, "is_decoder", False)
        if kind in MODEL_FOR_MASKED_LM_MAPPING_NAMES and not has_decoder:
            problem = f"is a {kind} encoder, which sees the tokens it should predict"
            problem += " (try the recipes TextClassification and TokenClassification)"
            raise unsupported_error(problem, _KIND)
        if missing:
            raise unsupported_error(f"has no weights for {min(missing)}", _KIND)
        check_tokenizer(tokenizer)
        self._exported_tokenizer = tokenizer  # A later training may choose another `thinking`.
        tokenizer = apply_thinking(tokenizer, self.args.thinking, has_encoder=has_encoder)
        self._stops = find_stops(model, tokenizer)
        export_eos(model, tokenizer)
        if rank is None:
            return model, tokenizer
        rows = None if has_encoder else choose_trained_rows(model, tokenizer, tuning, self._stops)
        options = {"layers": self.args.lora_layers, "trainable_token_indices": rows}
        task_type = "SEQ_2_SEQ_LM" if has_encoder else "CAUSAL_LM"
        return add_lora(model, tuning, rank, task_type, **options), tokenizer

    def prepare_export(self) -> tuple[Any, dict[str, str]]:
        tokenizer = self._exported_tokenizer
        if self.has_separate_answers:
            return tokenizer, {}
        return tokenizer, create_serving_files(tokenizer, self._stops)

    def inspect_model(self) -> None:
        task = read_task()
        if task is not None and task.role is Role.INIT:
            return  # The probes only choose how to compute, and this task computes nothing.
        has_encoder = self.has_separate_answers
        self._head = self.model.get_output_embeddings() if has_encoder else find_head(self.model)
        # Pieces save memory and cost time, and a CPU is short of time.
        if self._head is not None and self.model.device.type != "cpu":
            self._pieces = plan_pieces(self.model, self._head)
        # A private pass on the CPU relies on the mask, see `BatchInvariance`.
        self._needs_mask = has_encoder or self.model.device.type == "cpu" or needs_mask(self.model)
        prefix = find_prefix(self.tokenizer, self.args.system_prompt)
        # Sharing joins records into one row, in which a NaN would reach other people's scores.
        if task is None or task.budget is None:
            self._shared = plan_sharing(self.model, prefix)
        if self.args.cache_prefix and can_cache(self.model, prefix, self.tuning):
            self.cached_prefix = prefix

    def begin_private_step(self) -> None:
        if self.cached_prefix:
            self._cache = PrefixCache(self.model, self.cached_prefix)

    def create_encoder(self, options: DataOptions) -> ExampleEncoder:
        return ExampleEncoder(
            self.tokenizer,
            options,
            self.args.system_prompt,
            self._stops,
            max_new_tokens=self.args.max_new_tokens,
            shorten=self.args.shorten_prompts,
            separate_answers=self.has_separate_answers,
        )

    @property
    def _generates(self) -> bool:
        return self.args.max_new_tokens is not None

    @functools.cached_property
    def scorer(self) -> AnswerScorer:
        limit = self.args.max_new_tokens
        return AnswerScorer(self.model, self.tokenizer, limit, old=self.began_before_0_5)

    def select_tests(self, records: Records) -> Records:
        return select_tests(records, self.args.max_test_records, generates=self._generates)

    def count_targets(self, batch: Batch) -> torch.Tensor:
        labels = batch["labels"] if self.has_separate_answers else shift_labels(batch["labels"])
        return (labels != IGNORED).sum(dim=1)

    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        inputs = batch
        if self._cache is not None:
            inputs = self._cache.shorten(batch)
        elif self.may_mix_rows and self._shared and self._shared.can_train:
            inputs = self._shared.join(batch)
        return _sum_by_row(self._score(model, inputs)[0], self.count_targets(batch))

    def _score(self, model: Any, batch: Batch) -> tuple[torch.Tensor, torch.Tensor]:
        batch = batch if self._needs_mask else unmask_padding(batch)
        if self.has_separate_answers:
            batch = add_decoder_inputs(batch, self.model.config.decoder_start_token_id)
        if self._pieces is not None:
            return self._pieces.score(model, batch)
        return score_logits(*compute_logits(model, batch, self._head))

    @torch.no_grad()
    def predict(self, batch: Batch) -> Sequence[Any]:
        """For each row, the sum of the losses, the number of learned tokens, and the positions
        of the wrong ones among those."""
        losses, wrong = self._score(self.model, self._shared.join(batch) if self._shared else batch)
        counts = self.count_targets(batch)
        totals, lengths = _sum_by_row(losses.double(), counts).tolist(), counts.tolist()
        positions = [row.nonzero()[:, 0].tolist() for row in torch.split(wrong.cpu(), lengths)]
        return list(zip(totals, lengths, positions, strict=True))

    def create_sums(self) -> Sums:
        """Losses, tokens, right records, calls, right calls, `SUMS` of texts, and empty answers."""
        return np.zeros(5 + SUMS + 1)

    def count(self, sums: Sums, record: Record, predictions: Sequence[Any]) -> None:
        losses, lengths, wrong = zip(*predictions, strict=True)
        learned, calls = sum(lengths), read_calls(record)
        is_right = learned > 0 and not any(wrong) and not is_cut(record)
        sums[:5] += np.sum(losses), learned, is_right, len(calls), count_right(calls, wrong)

    def count_generated(
        self, sums: Sums, records: Sequence[Record], *, tokens: int, size: int | None
    ) -> None:
        if self._generates:
            questions = [read_question(record) for record in records]
            answers = self.scorer.generate([q.prompt for q in questions], tokens=tokens, size=size)
            for question, ids in zip(questions, answers, strict=True):
                self.count_answer(sums, question, ids)

    def count_answer(self, sums: Sums, question: Question, ids: Sequence[int]) -> None:
        sums[5:] += self.scorer.count(question, ids)

    def summarize(self, sums: Sums, samples: int) -> dict[str, Any]:
        losses, tokens, right = torch.from_numpy(sums[:3])
        calls, right_calls = sums[3:5].tolist()
        of_calls = {TOOL_CALL_METRIC: right_calls / calls} if calls else {}
        if self._generates:
            totals = {"records": samples, "correct": int(right), "tokens": int(tokens)}
            counts = build_counts(sums[5:-1].tolist(), loss=losses.item(), **totals)
            is_notable = sums[-1] > NOTABLE_SHARE * samples
            self._warnings = [describe_empty(int(sums[-1]), samples)] if is_notable else []
            return {"counts": counts, "answers": self.scorer.take_samples(), **of_calls}
        loss = losses / tokens
        return {
            "loss": loss.item(),
            "perplexity": loss.exp().item(),
            "accuracy": right.item() / samples,
            **of_calls,
        }

    def take_warnings(self) -> list[str]:
        warnings, self._warnings = list(self._warnings), ()
        return warnings

    def preview(self, record: Record) -> Iterator[str]:
        return show_record(self.tokenizer, record, is_separate=self.has_separate_answers)


def _sum_by_row(values: torch.Tensor, counts: torch.Tensor) -> torch.Tensor:
    """Add up `values`, which has an item for each learned token, within rows of `counts` items."""
    rows = torch.repeat_interleave(counts)
    return values.new_zeros(len(counts), *values.shape[1:]).index_add(0, rows, values)
