"""The loss of a classifier: a record's cross entropy, or with `multiLabel` the sum of a binary one
for each label."""

from typing import Any

import torch
from torch.nn import functional

from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.text_classification.settings import ClassifierSettings
from fedtrain.recipes.training.batches import Batch
from fedtrain.recipes.training.heads import HeadObjective
from fedtrain.recipes.training.loaded_model import LoadedModel


class LabelObjective(HeadObjective):
    recipe: LoadedModel[ClassifierSettings]

    def count_targets(self, batch: Batch) -> torch.Tensor:
        return (batch["labels"][:, :1] != IGNORED).sum(dim=1)  # A rank's batch may be empty.

    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        logits, is_multi = self.compute_logits(model, batch), self.recipe.settings.multi_label
        return compute_cross_entropy(logits, batch["labels"], multi_label=is_multi)


def compute_cross_entropy(
    logits: torch.Tensor, labels: torch.Tensor, *, multi_label: bool
) -> torch.Tensor:
    """The loss of each row."""
    if not multi_label:
        return functional.cross_entropy(logits, labels[:, 0], reduction="none")
    # The encoder's mark for the end of the labels, and the padding, go to a spare column.
    end = logits.shape[1]
    truth = logits.new_zeros(len(logits), end + 1)
    truth.scatter_(1, labels.masked_fill(labels == IGNORED, end), 1.0)
    losses = functional.binary_cross_entropy_with_logits(logits, truth[:, :end], reduction="none")
    return losses.sum(dim=1) * (labels[:, 0] != IGNORED)
