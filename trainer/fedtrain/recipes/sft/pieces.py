"""Computes the loss a few tokens at a time, so that the logits of all tokens never exist at once.

The backward pass computes each piece's logits again, which costs one more product with the output
layer. All of it happens inside the model's forward pass, where autocast is on, FSDP has gathered
the layer's weight, and DDP sees that the weight is used.
"""

from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.utils.checkpoint import checkpoint

from fedtrain.contract.passes import PIECE_BYTES
from fedtrain.log import log
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.sft.logits import find_targets, score_logits, select_inputs
from fedtrain.recipes.training.batches import Batch
from fedtrain.recipes.training.loading import evaluating

_LOGITS_PER_PIECE = PIECE_BYTES // torch.float32.itemsize

_TINY, _HUGE = 2.0**-20, 2.0**40
"""Logits so small that capping leaves them as they are, and so large that it gives the cap."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Adjustment:
    """What a model does to the result x of its output layer: cap · tanh(scale · x / cap).

    Cohere and Granite scale their logits, and Gemma 2 caps them.
    """

    scale: float
    cap: float | None

    def apply(self, logits: Tensor) -> Tensor:
        if self.cap is not None:
            return torch.tanh(logits * (self.scale / self.cap)) * self.cap
        return logits if self.scale == 1 else logits * self.scale


@dataclass(frozen=True, slots=True, kw_only=True)
class Pieces:
    """How to score a batch with `model`, whose output layer `head` gets `tokens` at a time."""

    model: Any
    head: Any
    adjustment: Adjustment
    tokens: int

    def score(self, wrapped: Any, batch: Batch) -> tuple[Tensor, Tensor]:
        """The result of `score_logits` for the learned tokens; `wrapped` is `model`, or its DDP."""
        labels = find_targets(batch)
        learned = labels != IGNORED
        targets = torch.split(labels[learned], self.tokens)
        scores: list[tuple[Tensor, Tensor]] = []

        def score_states(_: Any, given: tuple[Tensor]) -> Tensor:
            for piece in zip(torch.split(given[0][learned], self.tokens), targets, strict=True):
                scores.append(checkpoint(self._score_piece, *piece, use_reentrant=False))
            return given[0][:1, :0]  # the model continues with the logits of no token

        def return_scores(*_: Any) -> tuple[Tensor, ...]:
            return tuple(map(torch.cat, zip(*scores, strict=True)))

        # FSDP's own hook prepares the backward pass of what the model returns, so it comes second.
        with (
            self.head.register_forward_pre_hook(score_states),
            self.model.register_forward_hook(return_scores, prepend=True),
        ):
            losses, wrong = wrapped(**select_inputs(batch), use_cache=False)
        return losses, wrong

    def _score_piece(self, states: Tensor, targets: Tensor) -> tuple[Tensor, Tensor]:
        logits = self.head.forward(states[None])[0]  # calling the layer would run the hook again
        return score_logits(self.adjustment.apply(logits.float()), targets)


def plan_pieces(model: Any, head: Any) -> Pieces | None:
    """The pieces for `model`, or None if it does more to its logits than scale and cap them.

    Models name these settings differently, so this replaces the result of the output layer by
    made-up logits, and looks at what the model returns. The model's own logits would not do,
    because they may be too small to show a cap.

    Args:
        head: The result of `find_head`.
    """
    calls: list[tuple[int, Tensor]] = []

    def make_up_logits(_: Any, given: tuple[Any, ...], output: Tensor) -> Tensor:
        sizes = torch.tensor([_TINY, _HUGE, 1.0, 30.0, 1000.0])[:, None]
        logits = sizes * torch.linspace(1, -1, output.shape[-1])
        calls.append((len(given), logits))
        return logits.to(output.device, copy=True)[None]

    hook = head.register_forward_hook(make_up_logits, prepend=True)
    with hook, torch.no_grad(), evaluating(model):
        ids = torch.arange(1, 6, device=model.device)[None]
        decoder = {"decoder_input_ids": ids} if model.config.is_encoder_decoder else {}
        found = model(input_ids=ids, **decoder, use_cache=False).logits[0].float().cpu()
    arguments, made_up = calls[0]
    adjustment = _fit_adjustment(made_up, found) if len(calls) == arguments == 1 else None
    if adjustment is None:
        log("this model's loss cannot be computed in pieces, which takes more memory")
        return None
    tokens = max(1, _LOGITS_PER_PIECE // made_up.shape[-1])
    return Pieces(model=model, head=head, adjustment=adjustment, tokens=tokens)


def _fit_adjustment(made_up: Tensor, found: Tensor) -> Adjustment | None:
    """The adjustment that turns `made_up` into `found`, if there is one."""
    if found.shape != made_up.shape:
        return None
    scale, largest = found[0, 0].item() / _TINY, found[1, 0].item()
    is_capped = 0 < largest < scale * _HUGE / 2
    adjustment = Adjustment(scale=scale, cap=largest if is_capped else None)
    return adjustment if torch.allclose(adjustment.apply(made_up), found, 1e-5, 0) else None
