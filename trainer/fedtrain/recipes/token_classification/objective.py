"""The loss of a tagger: the cross entropy of each labeled token."""

from typing import Any

import torch
from torch.nn import functional

from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.training.batches import Batch
from fedtrain.recipes.training.heads import HeadObjective


class TagObjective(HeadObjective):
    def count_targets(self, batch: Batch) -> torch.Tensor:
        return (batch["labels"] != IGNORED).sum(dim=1)

    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        return compute_cross_entropy(self.compute_logits(model, batch), batch).sum(dim=1)


def compute_cross_entropy(logits: torch.Tensor, batch: Batch) -> torch.Tensor:
    """The loss of each token, of shape (windows, tokens); zero where there is no label."""
    losses = functional.cross_entropy(
        logits.flatten(0, 1), batch["labels"].flatten(), reduction="none"
    )
    return losses.view_as(batch["labels"])
