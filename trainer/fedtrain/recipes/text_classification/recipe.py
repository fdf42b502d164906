"""The recipe TextClassification, on a model of Transformers with its usual head."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.nn import functional
from transformers import AutoModelForSequenceClassification

from fedtrain.contract import LabelCounts
from fedtrain.errors import ContractError
from fedtrain.recipes.data import IGNORED, DataOptions
from fedtrain.recipes.text_classification.encoder import LabeledTextEncoder
from fedtrain.recipes.text_classification.label_names import initialize_head
from fedtrain.recipes.training import heads
from fedtrain.recipes.training.batches import Batch, Record
from fedtrain.recipes.training.recipe import Recipe, Sums
from fedtrain.recipes.training.settings import Tuning
from fedtrain.recipes.training.stored_model import read_global_config


class TextClassification(Recipe):
    """A record's loss is its cross entropy, or with `multiLabel` the sum of a binary one for each
    label, of which those with a probability above 0.5 are predicted."""

    name = "TextClassification"
    classes: Sequence[str]

    @property
    def problem_type(self) -> str:
        return f"{'multi' if self.args.multi_label else 'single'}_label_classification"

    def load_model(
        self, folder: Path, tuning: Tuning, *, rank: int | None, bf16: bool
    ) -> tuple[Any, Any]:
        self.check_stored_head()
        model, tokenizer = heads.load_with_head(
            AutoModelForSequenceClassification,
            folder,
            tuning,
            [label.strip() for label in self.args.labels],
            task_type="SEQ_CLS",
            rank=rank,
            lora_layers=self.args.lora_layers,
            bf16=bf16,
            needs_trained_head=self.needs_trained_head,
            initialize=initialize_head,
            problem_type=self.problem_type,
        )
        self.classes = heads.list_classes(model)
        return model, tokenizer

    def check_stored_head(self) -> None:
        """Raise ContractError (BadRecipe) if the export would not predict as the recipe does,
        because a training that starts from a stored model keeps that model's config."""
        if config := read_global_config():
            was_multi = config.get("problem_type") == "multi_label_classification"
            if was_multi != self.args.multi_label:
                raise ContractError(
                    "BadRecipe",
                    "recipe.multiLabel: the stored model predicts "
                    f"{'several labels' if was_multi else 'one label'} for each text; "
                    f"{'set' if was_multi else 'remove'} multiLabel, or start from model.base",
                )

    def inspect_model(self) -> None:
        heads.check_padding(self.model, self.tokenizer)

    def limit_length(self, max_length: int) -> int:
        return min(max_length, int(self.tokenizer.model_max_length))

    def create_encoder(self, options: DataOptions) -> LabeledTextEncoder:
        label_map, multi_label = self.args.label_map, self.args.multi_label
        return LabeledTextEncoder(
            self.tokenizer, options, self.classes, label_map, multi_label=multi_label
        )

    def compute_logits(self, model: Any, batch: Batch) -> torch.Tensor:
        logits: torch.Tensor = model(**heads.select_inputs(batch, self.tokenizer)).logits
        return logits.float()

    def count_targets(self, batch: Batch) -> torch.Tensor:
        return (batch["labels"][:, :1] != IGNORED).sum(dim=1)  # A rank's batch may be empty.

    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        return self._score(self.compute_logits(model, batch), batch["labels"])

    def _score(self, logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        if not self.args.multi_label:
            return functional.cross_entropy(logits, labels[:, 0], reduction="none")
        # The encoder's mark for the end of the labels, and the padding, go to a spare column.
        end = len(self.classes)
        truth = logits.new_zeros(len(logits), end + 1)
        truth.scatter_(1, labels.masked_fill(labels == IGNORED, end), 1.0)
        losses = functional.binary_cross_entropy_with_logits(
            logits, truth[:, :end], reduction="none"
        )
        return losses.sum(dim=1) * (labels[:, 0] != IGNORED)

    def predict(self, batch: Batch) -> Sequence[Any]:
        """For each row, its loss, the positions of the predicted labels, and all probabilities."""
        logits = self.compute_logits(self.model, batch)
        losses, logits = self._score(logits, batch["labels"]).tolist(), logits.cpu()
        if self.args.multi_label:
            chosen = [np.flatnonzero(row).tolist() for row in (logits > 0).numpy()]
        else:
            chosen = logits.argmax(dim=1, keepdim=True).tolist()
        probabilities = logits.sigmoid() if self.args.multi_label else logits.softmax(dim=1)
        return list(zip(losses, chosen, probabilities.detach().numpy(), strict=True))

    def create_sums(self) -> Sums:
        """The losses, the right records, and the true positives, false ones and misses by label."""
        return np.zeros(2 + 3 * len(self.classes))

    def count(self, sums: Sums, record: Record, predictions: Sequence[Any]) -> None:
        ((loss, chosen, _),) = predictions
        truth, guess = set(self._list_labels(record)), set(chosen)
        sums[:2] += loss, truth == guess
        groups = truth & guess, guess - truth, truth - guess
        for counts, positions in zip(sums[2:].reshape(3, -1), groups, strict=True):
            counts[list(positions)] += 1

    def summarize(self, sums: Sums, samples: int) -> dict[str, Any]:
        right, wrong, missed = sums[2:].reshape(3, -1).astype(int).tolist()
        counts = LabelCounts(
            labels=self.classes,
            true_positives=right,
            false_positives=wrong,
            false_negatives=missed,
            correct=int(sums[1]),
            total=samples,
            kind="multi_label" if self.args.multi_label else "single_label",
        )
        return {"loss": float(sums[0]) / samples, "counts": counts}

    def preview(self, record: Record) -> Iterator[str]:
        yield "The first record as the model sees it, and the [[labels]] that it learns:"
        yield self.tokenizer.decode(record["input_ids"])
        yield f"[[{', '.join(self.classes[at] for at in self._list_labels(record))}]]"

    def _list_labels(self, record: Record) -> Sequence[int]:
        labels: Sequence[int] = record["labels"]
        return labels[:-1] if self.args.multi_label else labels
