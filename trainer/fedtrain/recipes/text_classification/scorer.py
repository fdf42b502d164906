"""Predicts a text's likeliest label, or with `multiLabel` those with a probability above 0.5."""

from collections.abc import Sequence
from typing import Any, Protocol

import numpy as np

from fedtrain.contract import LabelCounts
from fedtrain.recipes.text_classification.encoder import list_labels
from fedtrain.recipes.text_classification.objective import LabelObjective, compute_cross_entropy
from fedtrain.recipes.text_classification.settings import ClassifierSettings
from fedtrain.recipes.training.batches import Batch, Record
from fedtrain.recipes.training.loaded_model import LoadedModel
from fedtrain.recipes.training.scorer import Case, Scorer, Totals


class Classifier(LoadedModel[ClassifierSettings], Protocol):
    objective: LabelObjective
    classes: Sequence[str]


class LabelScorer(Scorer):
    recipe: Classifier
    columns = ("prediction", "probability")

    def __init__(self, recipe: Classifier) -> None:
        super().__init__(recipe)
        self._classes, self._is_multi = recipe.classes, recipe.settings.multi_label

    def predict(self, batch: Batch) -> Sequence[Any]:
        """For each row, its loss, the positions of the predicted labels, and all probabilities."""
        logits = self.recipe.objective.compute_logits(self.recipe.model, batch)
        losses = compute_cross_entropy(logits, batch["labels"], multi_label=self._is_multi)
        logits = logits.detach().cpu()
        if self._is_multi:
            chosen = [np.flatnonzero(row).tolist() for row in (logits > 0).numpy()]
            probabilities = logits.sigmoid()
        else:
            chosen = logits.argmax(dim=1, keepdim=True).tolist()
            probabilities = logits.softmax(dim=1)
        return list(zip(losses.tolist(), chosen, probabilities.numpy(), strict=True))

    def count(self, totals: Totals, record: Record, outputs: Sequence[Any]) -> None:
        ((loss, chosen, _),) = outputs
        truth, guess = set(list_labels(record, multi_label=self._is_multi)), set(chosen)
        totals["loss"] += loss
        totals.right.append(truth == guess)
        totals.count_labels(found=truth & guess, invented=guess - truth, missed=truth - guess)

    def summarize(self, totals: Totals, samples: int) -> dict[str, Any]:
        counts = LabelCounts(
            labels=self._classes,
            **totals.list_label_counts(len(self._classes)),
            correct=sum(totals.right),
            total=samples,
            kind="multi_label" if self._is_multi else "single_label",
        )
        return {"loss": totals["loss"] / samples, "counts": counts}

    def describe(self, case: Case, record: Record, outputs: Sequence[Any]) -> Sequence[object]:
        ((_, chosen, probabilities),) = outputs
        labels = tuple(self._classes[at] for at in chosen)
        rounded = tuple(round(float(probabilities[at]), 4) for at in chosen)
        return (labels, rounded) if self._is_multi else (*labels, *rounded)
