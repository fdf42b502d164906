"""Greedy decoding for decoders and encoder-decoders, also if they are sharded with FSDP2.

`model.generate` would apply the base model's beams and penalties, keep computing finished rows, and
call the encoder and an adapter's base model without the wrapper that gathers their weights.
"""

import gc
import inspect
import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any

import torch
from torch.nn import functional
from transformers.cache_utils import Cache
from transformers.modeling_outputs import BaseModelOutput

from fedtrain import compat
from fedtrain.log import log
from fedtrain.recipes.sft import cpu_cache
from fedtrain.recipes.sft.prompt_cache import (
    Ids,
    Inputs,
    PromptCache,
    find_cache_obstacle,
    find_common_prefix,
)
from fedtrain.recipes.sft.stop_tokens import list_stops
from fedtrain.recipes.training.batch_progress import count_batch
from fedtrain.recipes.training.batches import find_best_cut
from fedtrain.recipes.training.loading import limit_length
from fedtrain.recipes.training.memory import count_free_bytes

_PADDING_PER_PASS = {"cpu": 32, "cuda": 1024}
"""The tokens of padding that take as long as one more pass of decoding; for a GPU, an estimate."""


class Generator:
    """Continues prompts until a stop token, `max_new_tokens`, or the end of the model's context.

    The caller puts the model on its device and in evaluation mode, and chooses autocast.

    Args:
        stops_early: Whether a row ends at its stop token. With a budget it must not, because
            crafted weights could reveal a record through the task's time.
        first_token: A token with which a decoder begins each answer, and which it may not repeat.
            Untuned, BART would write nothing else.
        may_fill_gpu: Whether a GPU's free memory may decide the size of a batch.
        may_share_prefix: Whether the prompts' common prefix may be read only once.
        may_widen: Whether a CPU may decode more rows than fit into `tokens`, as `cpu_cache` allows.
    """

    def __init__(
        self,
        model: Any,
        max_new_tokens: int,
        *,
        stops_early: bool,
        first_token: int | None = None,
        may_fill_gpu: bool = False,
        may_share_prefix: bool = False,
        may_widen: bool = False,
    ) -> None:
        self._model, self._limit, self._stops_early = model, max_new_tokens, stops_early
        self._given = [] if first_token is None else [first_token]
        self._stops = set(list_stops(model))
        self._has_encoder = bool(model.config.is_encoder_decoder)
        base = model.get_base_model() if hasattr(model, "get_base_model") else model
        self._arguments = list(inspect.signature(base.forward).parameters)
        self._fills_gpu = may_fill_gpu and _can_fill_gpu(model)
        is_decoder_with_positions = "position_ids" in self._arguments and not self._has_encoder
        self._may_share = may_share_prefix and is_decoder_with_positions and not _is_sharded(model)
        self._is_sharing_checked = False
        self._widens = may_widen and model.device.type == "cpu"

    @torch.no_grad()
    def generate(
        self, prompts: Sequence[Ids], *, tokens: int = 4096, size: int | None = None
    ) -> list[list[int]]:
        """Return each prompt's answer without its stop token; collective if the model is sharded.

        A batch has one prompt, or at most `size` that fit into `tokens` with their answers. A
        generator that fills the GPU ignores `tokens` until it has run out of memory once, and one
        that widens counts only the prompts against it.
        """
        answers: dict[int, list[int]] = {}
        if self._fills_gpu:
            try:
                self._add_answers(answers, prompts, math.inf, size)
            except torch.OutOfMemoryError:
                self._fills_gpu = False
                log("generating continues in smaller batches, because GPU memory ran out")
            gc.collect()  # the frames of a failed pass hold its tensors
            torch.cuda.empty_cache()  # NCCL and other processes cannot use what torch has cached
        if not self._fills_gpu:
            self._add_answers(answers, prompts, tokens, size)
        return [answers[at] for at in range(len(prompts))]

    def _add_answers(
        self, answers: dict[int, list[int]], prompts: Sequence[Ids], tokens: float, size: int | None
    ) -> None:
        """Answer the prompts whose positions are not yet in `answers`."""
        waiting = {at: prompt for at, prompt in enumerate(prompts) if at not in answers}
        prefix = self._read_prefix(list(waiting.values()))
        batches = self._plan_batches(waiting, min(tokens, self._count_cacheable()), size)
        while self._is_any_rank_busy(batch := next(batches, [])):
            decoded = self._decode([prompts[at] for at in batch], prefix)
            answers.update(zip(batch, decoded, strict=True))
            count_batch(len(batch))

    def _read_prefix(self, prompts: Sequence[Ids]) -> PromptCache | None:
        """Read the prompts' common prefix, if the model allows that and it is worth a pass."""
        device = self._model.device.type
        # The cache takes memory, so a GPU uses it only while it can recover from running out.
        if not self._may_share or not (device == "cpu" or self._fills_gpu):
            return None
        prefix = find_common_prefix(prompts)
        if len(prefix) * (len(prompts) - 1) <= _PADDING_PER_PASS[device]:
            return None
        if not self._is_sharing_checked:
            if obstacle := find_cache_obstacle(self._model, prompts[0], self.begin, self._run_pass):
                log(f"generating reads the common prefix for each prompt, because {obstacle}")
                self._may_share = False
                return None
            self._is_sharing_checked = True
        return PromptCache(self._run_pass(self.begin([prefix]))["cache"])

    def _plan_batches(
        self, prompts: Mapping[int, Ids], tokens: float, size: int | None
    ) -> Iterator[list[int]]:
        order = sorted(prompts, key=lambda at: len(prompts[at]), reverse=True)
        while order:
            width = len(prompts[order[0]])
            rows = min(size or math.inf, self._count_rows(width, tokens))
            batch = order[: int(rows)]
            # A few long prompts get a batch of their own, if that saves the others enough padding.
            cut = find_best_cut([len(prompts[row]) for row in batch])
            device = self._model.device.type
            may_cut = device == "cpu" or self._fills_gpu
            if may_cut and cut.saved_tokens > _PADDING_PER_PASS[device] * self._limit:
                batch = batch[: cut.position]
            # Padding must neither move a decoder's positions nor take up an answer's room.
            can_pad = "position_ids" in self._arguments and self._find_room(width) == self._limit
            if not (can_pad or self._has_encoder):
                batch = [at for at in batch if len(prompts[at]) == width]
            yield batch
            del order[: len(batch)]

    def _count_rows(self, width: int, tokens: float) -> float:
        rows = max(1, tokens // (width + self._limit))
        if self._widens:  # Only the prompts are read in one pass. An answer just takes its cache.
            cacheable = cpu_cache.count_rows(self._model.config, width + self._limit)
            rows = max(rows, min(cacheable, tokens // width))
        return rows

    def _count_cacheable(self) -> float:
        """For how many tokens the keys and values surely fit into half of the free GPU memory.

        With grouped heads or 16 bits they take much less, which leaves room to read the prompts.
        """
        if self._model.device.type != "cuda":
            return math.inf
        config = self._model.config.get_text_config()
        values = 2 * config.num_hidden_layers * config.hidden_size
        return float(count_free_bytes(self._model.device) / 2 / (values * torch.float32.itemsize))

    def has_reached_limit(self, prompt: Ids, answer: Ids) -> bool:
        """Whether `max_new_tokens` or the model's context has ended an answer."""
        return len(answer) >= self._find_room(len(prompt))

    def _find_room(self, width: int) -> int:
        used = len(self._given) if self._has_encoder else width
        return limit_length(self._model, used + self._limit) - used

    def _is_any_rank_busy(self, rows: Sequence[int]) -> bool:
        """Every pass of a sharded model gathers its weights, so all ranks make equally many."""
        if not _is_sharded(self._model):
            return bool(rows)
        count = self._to_tensor(len(rows))
        torch.distributed.all_reduce(count)
        return bool(count)

    def _decode(self, prompts: Sequence[Ids], prefix: PromptCache | None) -> list[list[int]]:
        answers: list[list[int]] = [[] for _ in prompts]
        rows, inputs = list(range(len(prompts))), self.begin(prompts or [[0]])
        room = self._find_room(inputs["input_ids"].shape[1])  # the prefix takes up context too
        if prefix is None:
            output = self._run_pass(inputs)
        else:
            waste = _PADDING_PER_PASS[self._model.device.type]
            output = prefix.read_rest(inputs, self._run_pass, waste)
        if self._widens:
            cpu_cache.grow_in_place(output.get("cache"))
        while True:
            logits = output.logits[: len(rows), -1]
            logits[:, self._given] = -math.inf
            chosen, kept = logits.argmax(dim=-1), []
            for at, (row, token) in enumerate(zip(rows, chosen.tolist(), strict=True)):
                if not (self._stops_early and token in self._stops):
                    answers[row].append(token)
                    if len(answers[row]) < room:
                        kept.append(at)
            rows = [rows[at] for at in kept]
            if not self._is_any_rank_busy(rows):
                return [list(takewhile(lambda id_: id_ not in self._stops, a)) for a in answers]
            inputs = self._advance(inputs, output, chosen, kept) if rows else self._idle(output)
            output = self._run_pass(inputs)

    def _run_pass(self, inputs: Inputs) -> Any:
        options = {"logits_to_keep": 1} if "logits_to_keep" in self._arguments else {}
        return self._model(**inputs, **options, use_cache=True)

    def begin(self, prompts: Sequence[Ids]) -> Inputs:
        """The inputs of a batch's first pass."""
        width = max(map(len, prompts))

        def pad(row: Ids) -> list[int]:
            filler = [0] * (width - len(row))
            return [*row, *filler] if self._has_encoder else [*filler, *row]

        ids = self._to_tensor([pad(prompt) for prompt in prompts])
        mask = self._to_tensor([pad([1] * len(prompt)) for prompt in prompts])
        if not self._has_encoder:
            return self._add_positions(ids, mask)
        begun = [self._model.config.decoder_start_token_id, *self._given]
        start = self._to_tensor([begun] * len(prompts))
        return {"input_ids": ids, "attention_mask": mask, "decoder_input_ids": start}

    def _advance(self, inputs: Inputs, output: Any, chosen: torch.Tensor, kept: Ids) -> Inputs:
        """The inputs of the next pass, which has only the `kept` rows."""
        index, cache = self._to_tensor(kept), output.get("cache")
        ids, mask = chosen[index, None], inputs.get("attention_mask")
        name = "decoder_input_ids" if self._has_encoder else "input_ids"
        past: Inputs = {"cache": cache} if isinstance(cache, Cache) else {}
        if not past:  # A model with another kind of state, such as RWKV, reads it all again.
            ids = torch.cat([inputs[name][index], ids], dim=1)
        elif len(kept) < len(chosen):
            cache.reorder_cache(index)
        if not self._has_encoder:
            longer = None if mask is None else functional.pad(mask[index], (0, 1), value=1)
            return past | self._add_positions(ids, longer)
        encoded = BaseModelOutput(output.encoder_last_hidden_state[index])
        mask = inputs["attention_mask"][index]
        return past | {name: ids, "attention_mask": mask, "encoder_outputs": encoded}

    def _idle(self, output: Any) -> Inputs:
        """The smallest inputs that run the same layers as the ranks which are still decoding."""
        inputs = self.begin([[0]])
        if self._has_encoder:
            inputs["encoder_outputs"] = BaseModelOutput(output.encoder_last_hidden_state[:1, :1])
        return inputs

    def _add_positions(self, ids: torch.Tensor, mask: torch.Tensor | None) -> Inputs:
        # A model without positions gets no padding, and Mamba would misread a mask of the past.
        if mask is None or "position_ids" not in self._arguments:
            return {"input_ids": ids}
        positions = (mask.cumsum(dim=1) - 1).clamp(min=0)[:, -ids.shape[1] :]
        return {"input_ids": ids, "attention_mask": mask, "position_ids": positions}

    def _to_tensor(self, values: Any) -> torch.Tensor:
        return torch.tensor(values, device=self._model.device)


def _can_fill_gpu(model: Any) -> bool:
    """Eager attention stores a score for each pair of tokens, which can far exceed the cache. A
    sharded rank that ran out of memory would leave the others waiting."""
    uses_sdpa = compat.ATTENTION.get(model.config.get_text_config()) == "sdpa"
    return model.device.type == "cuda" and uses_sdpa and not _is_sharded(model)


def _is_sharded(model: Any) -> bool:
    return hasattr(model, "unshard")
