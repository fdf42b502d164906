"""Computes a language model's logits only for the tokens that are learned.

The output layer is a large part of a small model's work, and its result is the largest tensor of
a step. A hook drops the positions of prompts and padding just before that layer. The model's own
forward pass still runs, so whatever it does to its logits afterwards (scaling, capping) is kept.
"""

from typing import Any

import torch
from torch.nn import functional

from fedtrain import compat
from fedtrain.log import log
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.training.batches import Batch, pad_records
from fedtrain.recipes.training.loading import evaluating, get_compute_dtype

_NOT_INPUTS = {"labels", "targets"}


def compute_logits(model: Any, batch: Batch, head: Any) -> tuple[torch.Tensor, torch.Tensor]:
    """The float32 logits (learned tokens, vocabulary), and the tokens that they should predict.

    Args:
        model: The model, which may be wrapped in DDP.
        head: The result of `find_head`; with None, the logits of all positions are computed.
    """
    targets = find_targets(batch)
    learned = targets != IGNORED
    inputs = select_inputs(batch)
    if head is None:
        logits = model(**inputs, use_cache=False).logits[learned]
    else:
        with head.register_forward_pre_hook(lambda _, given: (given[0][learned][None], *given[1:])):
            logits = model(**inputs, use_cache=False).logits[0]
    return logits.float(), targets[learned]


def score_logits(logits: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """Each token's loss, and whether another token is more likely.

    Only an evaluation needs the second, so it is empty if gradients are being recorded.
    """
    losses = functional.cross_entropy(logits, targets, reduction="none")
    if torch.is_grad_enabled():
        return losses, targets.new_empty(0, dtype=torch.bool)
    return losses, logits.argmax(dim=1) != targets


def select_inputs(batch: Batch) -> Batch:
    return {name: batch[name] for name in batch.keys() - _NOT_INPUTS}


def find_targets(batch: Batch) -> torch.Tensor:
    """The label that each position predicts, which is the next one unless the batch says."""
    return batch["targets"] if "targets" in batch else shift_labels(batch["labels"])


def shift_labels(labels: torch.Tensor) -> torch.Tensor:
    """The label that each position predicts, which is that of the next position."""
    return functional.pad(labels[:, 1:], (0, 1), value=IGNORED)


def unmask_padding(batch: Batch) -> Batch:
    """The batch with a mask that hides nothing, which lets Transformers use flash attention."""
    if "attention_mask" not in batch:
        return batch
    return batch | {"attention_mask": torch.ones_like(batch["attention_mask"])}


def needs_mask(model: Any) -> bool:
    """Whether padding on the right must be masked, because earlier tokens could see it.

    A config can make a language model look ahead, so this tries two rows that end differently.
    """
    if compat.ATTENTION.get(model.config.get_text_config()) != "sdpa":  # the others gain nothing
        return True
    logits = []
    with torch.no_grad(), evaluating(model):
        for padding in (0, 4):
            ids = torch.tensor([[5, 3, 1, padding, padding]], device=model.device)
            output = model(input_ids=ids, attention_mask=torch.ones_like(ids), use_cache=False)
            logits.append(output.logits[0, :3].float())
    return bool(logits[0].dist(logits[1]) != 0)


def find_head(model: Any) -> Any:
    """The model's output layer, or None if dropping positions before it changes the logits.

    Transformers does not promise how a model calls that layer, so this compares both ways on a
    small batch.
    """
    head = model.get_output_embeddings()
    records = [
        {"input_ids": [1, 2, 3, 4, 5], "labels": [IGNORED, IGNORED, 3, IGNORED, 5]},
        {"input_ids": [5, 3, 1], "labels": [IGNORED, 3, 1]},
    ]
    batch = {name: rows.to(model.device) for name, rows in pad_records(records).items()}
    with torch.no_grad(), evaluating(model):
        try:
            found, _ = compute_logits(model, batch, head)
        except IndexError, RuntimeError, ValueError:  # the model needs the batch's shape
            found = None
        # This pass comes last, because FSDP needs a whole one to recover from one that failed.
        expected, _ = compute_logits(model, batch, None)
    # Products of other shapes may round differently, by a unit in the last place or so.
    tolerance = max(1e-4, 2 * torch.finfo(get_compute_dtype(model)).eps) * expected.norm()
    if found is not None and found.shape == expected.shape and found.dist(expected) <= tolerance:
        return head
    log("this model computes logits for all tokens, which takes more time and memory")
    return None
