"""The recipe TokenClassification, on a model of Transformers with its usual head."""

import dataclasses
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.nn import functional
from transformers import AutoModelForTokenClassification

from fedtrain.contract import LabelCounts
from fedtrain.recipes.data import IGNORED, DataOptions
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.token_classification.encoder import TagEncoder, unpack_extra
from fedtrain.recipes.token_classification.entities import Entity
from fedtrain.recipes.token_classification.scoring import Guess, find_entities
from fedtrain.recipes.token_classification.tags import Kinds, name_classes
from fedtrain.recipes.token_classification.windows import WordClass, choose_call
from fedtrain.recipes.training import heads
from fedtrain.recipes.training.batches import Batch, Record
from fedtrain.recipes.training.recipe import Recipe, Sums
from fedtrain.recipes.training.settings import Tuning


class TokenClassification(Recipe):
    """`loss` is the mean over all labeled tokens. An entity is right if its start, its end and its
    kind are."""

    name = "TokenClassification"
    _labels: Sequence[str]
    _classes: Sequence[WordClass]

    def load_model(
        self, folder: Path, tuning: Tuning, *, rank: int | None, bf16: bool
    ) -> tuple[Any, Any]:
        self._labels = [label.strip() for label in self.args.labels]
        meanings = name_classes(self._labels)
        model, tokenizer = heads.load_with_head(
            AutoModelForTokenClassification,
            folder,
            tuning,
            list(meanings),
            task_type="TOKEN_CLS",
            rank=rank,
            lora_layers=self.args.lora_layers,
            bf16=bf16,
            needs_trained_head=self.needs_trained_head,
        )
        self._classes = [meanings[name] for name in heads.list_classes(model)]
        # The export's card shows this call.
        call = dataclasses.asdict(choose_call(tokenizer, tokenizer.model_max_length))
        model.config.task_specific_params = {"token-classification": call}
        return model, tokenizer

    def inspect_model(self) -> None:
        heads.check_padding(self.model, self.tokenizer)

    def limit_length(self, max_length: int) -> int:
        return min(max_length, int(self.tokenizer.model_max_length))

    def create_encoder(self, options: DataOptions) -> TagEncoder:
        kinds = Kinds(
            self._labels, self.args.label_map or {}, folds_width=not options.began_before_0_4
        )
        return TagEncoder(self.tokenizer, options, kinds, self._classes)

    def count_targets(self, batch: Batch) -> torch.Tensor:
        return (batch["labels"] != IGNORED).sum(dim=1)

    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        return _compute_losses(self._compute_logits(model, batch), batch).sum(dim=1)

    def _compute_logits(self, model: Any, batch: Batch) -> torch.Tensor:
        logits: torch.Tensor = model(**heads.select_inputs(batch, self.tokenizer)).logits
        return logits.float()

    def predict(self, batch: Batch) -> Sequence[Any]:
        """For each window, its loss, and each token's most likely class and its probability."""
        logits = self._compute_logits(self.model, batch)
        probabilities, classes = logits.softmax(dim=2).max(dim=2)
        losses = _compute_losses(logits, batch).double().sum(dim=1)
        return list(zip(losses.tolist(), classes.tolist(), probabilities.tolist(), strict=True))

    def create_sums(self) -> Sums:
        """The losses, the labeled tokens, and the true positives, false ones and misses by kind."""
        return np.zeros(2 + 3 * len(self._labels))

    def count(self, sums: Sums, record: Record, predictions: Sequence[Any]) -> None:
        entities, windows = unpack_extra(record["extra"])
        for words, (loss, *_) in zip(windows, predictions, strict=True):
            sums[:2] += loss, len(words)
        truth, found = set(entities), self.choose_entities(record, predictions)
        groups = truth & found, found - truth, truth - found
        for counts, group in zip(sums[2:].reshape(3, -1), groups, strict=True):
            for entity in group:
                counts[entity.kind] += 1

    def choose_entities(self, record: Record, predictions: Sequence[Any]) -> set[Entity]:
        """The entities that `predict` has found in the windows of a record."""
        windows = zip(unpack_extra(record["extra"])[1], predictions, strict=True)
        return find_entities(
            [
                [Guess(w, self._classes[classes[w.token]], chances[w.token]) for w in words]
                for words, (_, classes, chances) in windows
            ]
        )

    def summarize(self, sums: Sums, samples: int) -> dict[str, Any]:
        right, wrong, missed = sums[2:].reshape(3, -1).astype(np.int64).tolist()
        counts = LabelCounts(
            labels=self._labels,
            true_positives=right,
            false_positives=wrong,
            false_negatives=missed,
            kind="entities",
        )
        return {"loss": float(sums[0] / max(1, sums[1])), "counts": counts}

    def preview(self, record: Record) -> Iterator[str]:
        yield "The first record as the model sees it, with the [[entities|kinds]] that it learns:"
        for row in split_record(record):
            yield " ".join(self._mark(kind, ids) for kind, ids in self._group_tokens(row))

    def _group_tokens(self, row: Record) -> list[tuple[int | None, list[int]]]:
        runs: list[tuple[int | None, list[int]]] = [(None, [])]
        for token, label in zip(row["input_ids"], row["labels"], strict=True):
            if label != IGNORED:
                kind, begins = self._classes[label]
                if begins or kind != runs[-1][0]:
                    runs.append((kind, []))
            elif token in self.tokenizer.all_special_ids:
                continue
            runs[-1][1].append(token)
        return [run for run in runs if run[1]]

    def _mark(self, kind: int | None, ids: list[int]) -> str:
        text: str = self.tokenizer.decode(ids).strip()
        return text if kind is None else f"[[{text}|{self._labels[kind]}]]"


def _compute_losses(logits: torch.Tensor, batch: Batch) -> torch.Tensor:
    """The loss of each token, of shape (windows, tokens); zero where there is no label."""
    losses = functional.cross_entropy(
        logits.flatten(0, 1), batch["labels"].flatten(), reduction="none"
    )
    return losses.view_as(batch["labels"])
