"""Packs the records of a step into rows without padding.

The positions start at 0 in each record, which tells Transformers to keep attention within it. So
packing changes how fast a step is, and not what it learns.
"""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import torch

from fedtrain import compat
from fedtrain.errors import ContractError
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.training.batches import Batch, Record, pad_records, widen_batch
from fedtrain.recipes.training.loading import (
    count_vocabulary,
    evaluating,
    get_logit_tolerance,
)

_FIRST, _SECOND = [1, 2, 3, 4], [5, 3, 1]
_SENTENCE, _SENTENCE_TOKENS = "The patient has a cough and a mild fever.", 12


def pack_batch(batch: Batch, *, size: int | None, tokens: int) -> list[Batch]:
    """Split a batch of `pad_records` into micro-batches of one row each, first fit decreasing.

    A row has at most `size` records and, unless a single record is longer, `tokens` tokens. It has
    `position_ids` in place of `attention_mask`.
    """
    rows: list[list[int]] = []
    room: list[int] = []
    for record, length in enumerate(batch["attention_mask"].sum(dim=1).tolist()):
        row = next((row for row, free in enumerate(room) if length <= free), len(rows))
        if row == len(rows):
            rows.append([])
            room.append(tokens)
        rows[row].append(record)
        room[row] = 0 if len(rows[row]) == size else room[row] - length
    return [_join_records(batch, records) for records in rows]


def _join_records(batch: Batch, records: list[int]) -> Batch:
    real = batch["attention_mask"][records].bool()
    positions = real.nonzero()[:, 1]
    # The last token of a record must not learn to predict the first one of the next.
    labels = batch["labels"][records][real].masked_fill(positions == 0, IGNORED)
    row = {"input_ids": batch["input_ids"][records][real], "position_ids": positions}
    return {name: values[None] for name, values in (row | {"labels": labels}).items()}


def count_prefix_tokens(batch: Batch, prefix: Sequence[int]) -> torch.Tensor:
    """For each row, how many leading tokens are those of `prefix`, and predict no learned token."""
    length = min(len(prefix), batch["input_ids"].shape[1] - 1)
    ids, following = batch["input_ids"][:, :length], slice(1, length + 1)
    is_unlearned = (batch["labels"] == IGNORED) & batch["attention_mask"].bool()
    return ((ids == ids.new_tensor(prefix[:length])) & is_unlearned[:, following]).cumprod(1).sum(1)


def has_prefix(batch: Batch, prefix: Sequence[int]) -> bool:
    return bool((count_prefix_tokens(batch, prefix) == len(prefix)).all())


def overwrite_prefix(record: Record, prefix: Sequence[int]) -> Record:
    """A made-up record, changed to begin with `prefix`; it must be at least two tokens longer."""
    length = len(prefix)
    return {
        "input_ids": [*prefix, *record["input_ids"][length:]],
        "labels": [*[IGNORED] * (length + 1), *record["labels"][length + 1 :]],
    }


def make_up_row(second: Sequence[int] = _SECOND) -> Batch:
    """A packed row of two short records and some padding, for probing a model."""
    first = _make_up_first(second)
    records = [{"input_ids": ids, "labels": ids} for ids in (first, second)]
    tokens = len(first) + len(second)
    (row,) = pack_batch(pad_records(records), size=None, tokens=tokens)
    return widen_batch(row, 8 * math.ceil(tokens / 8))


def _make_up_first(second: Sequence[int]) -> list[int]:
    """A record that is no shorter than `second`, because a row begins with its longest."""
    return _FIRST * math.ceil(len(second) / len(_FIRST))


def check_packing(model: Any) -> None:
    """Raise ContractError (BadParameter) if a record can influence the next one in its row."""
    if _probe_row(model, _SECOND).has_leak:
        raise ContractError(
            "BadParameter",
            f"packing: in a model of type {model.config.model_type}, a record would see the "
            "records before it; remove packing",
        )


def find_packing_obstacle(model: Any, tokenizer: Any = None) -> str | None:
    """Why a record would give another result in a packed row than alone, or None.

    Collective if the model is sharded. With `tokenizer`, the record is a sentence. Otherwise it has
    arbitrary tokens, on which a trained model may magnify rounding so much that it is refused.
    """
    if model.config.is_encoder_decoder:
        return "the model has an encoder"
    record = _SECOND if tokenizer is None else _encode_sentence(model, tokenizer)
    row, obstacle = None, None
    try:
        row = _probe_row(model, record)
    except torch.OutOfMemoryError:
        raise
    except (AttributeError, IndexError, RuntimeError, TypeError, ValueError) as error:
        obstacle = f"a packed row raised {describe_error(error)}"
    # This pass comes last, because FSDP needs a whole one to recover from one that failed.
    with torch.no_grad(), evaluating(model):
        ids = torch.tensor([record], device=model.device)
        alone = model(input_ids=ids, use_cache=False).logits[0].float()
    if row is None:
        return obstacle
    if row.has_leak:
        return "a record would see the records before it"
    if not row.logits.dist(alone) <= get_logit_tolerance(model) * alone.norm():
        return "a record would give other logits than alone"
    if compat.ATTENTION.get(model.config.get_text_config()) == "eager":
        return "the model's attention would store a score for every pair of tokens in a row"
    return None


def _encode_sentence(model: Any, tokenizer: Any) -> list[int]:
    """The tokens of an ordinary sentence, or arbitrary ones if the model lacks its words."""
    ids: list[int] = tokenizer.encode(_SENTENCE)[:_SENTENCE_TOKENS]
    # Unknown words all become the same token, whose embedding may be zero and so hide a leak.
    is_varied = len(set(ids)) > len(_SECOND)
    return ids if is_varied and max(ids) < count_vocabulary(model) else _SECOND


class _Probe(NamedTuple):
    """The logits of a row's second record, and whether they depend on the first."""

    logits: torch.Tensor
    has_leak: bool


def _probe_row(model: Any, second: Sequence[int]) -> _Probe:
    """Recurrent and convolutional layers leak, and so do models that ignore the positions.

    Otherwise the gradient of a record's logits is exactly zero for the tokens before it.
    """
    row, start = make_up_row(second), len(_make_up_first(second))
    end = start + len(second)
    inputs = {name: row[name].to(model.device) for name in ("input_ids", "position_ids")}
    embedded: list[torch.Tensor] = []

    def keep_embeddings(_: Any, __: Any, output: torch.Tensor) -> torch.Tensor:
        embedded.append(output.detach().requires_grad_())
        return embedded[-1].clone()  # some models scale it in place

    with evaluating(model), model.get_input_embeddings().register_forward_hook(keep_embeddings):
        logits = model(**inputs, use_cache=False).logits[0, start:end].float()
    (gradient,) = torch.autograd.grad(logits.square().sum(), embedded[0])
    return _Probe(logits.detach(), bool(gradient[0, :start].any()))


def describe_error(error: Exception) -> str:
    """An error of a probe on made-up values, short enough for a line of the log."""
    return f"{type(error).__name__} ({' '.join(str(error).split())[:200]})"
