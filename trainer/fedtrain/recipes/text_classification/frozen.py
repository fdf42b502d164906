"""TextClassification with `freezeBase`: a linear head on features that are computed once.

With e the normalized mean of the encoder's outputs, and c the mean of e over the labels' names:

    logits = W · SCALE · normalize(e - c) + b

An encoder's outputs share a large common part, which would take up most of a clipped gradient. The
names are public, so centering on them costs no privacy.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional
from transformers import AutoModel

from fedtrain.contract import MODEL_FILE, SCRATCH_ENV
from fedtrain.errors import ContractError
from fedtrain.files import base_model, frozen_head
from fedtrain.recipes.data import TokenDataset
from fedtrain.recipes.exported_base import check_head_is_kept
from fedtrain.recipes.text_classification.encoder import LabeledTextEncoder
from fedtrain.recipes.text_classification.features import FeatureDataset, FeatureExtractor
from fedtrain.recipes.text_classification.label_names import point_at_names, tokenize_names
from fedtrain.recipes.text_classification.objective import LabelObjective
from fedtrain.recipes.text_classification.reader import LabeledTextReader
from fedtrain.recipes.text_classification.recipe import TextClassification
from fedtrain.recipes.text_classification.scorer import LabelScorer
from fedtrain.recipes.training import heads
from fedtrain.recipes.training.batches import Batch, Record, Records
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.loading import count_vocabulary, load_pretrained, unsupported_error


class FeatureHead(nn.Module):
    """The whole global model. `names` has the features of the labels' names, one row for each."""

    def __init__(self, names: torch.Tensor, texts: dict[str, str], *, multi_label: bool) -> None:
        super().__init__()
        self.export_texts = texts
        # Not a buffer, because secure aggregation cannot mask those.
        self.center = nn.Parameter(names.mean(dim=0), requires_grad=False)
        self.linear = nn.Linear(names.shape[1], len(names))
        point_at_names(self.linear, names, multi_label=multi_label)

    def forward(self, features: torch.Tensor) -> torch.Tensor:
        with torch.autocast(features.device.type, enabled=False):
            centered = functional.normalize(features - self.center)
            logits: torch.Tensor = self.linear(frozen_head.SCALE * centered)
        return logits


class FeatureObjective(LabelObjective):
    def inspect_model(self) -> None:
        """`load_model` has probed the encoder."""

    def make_up(self, length: int) -> Record:
        features: Any = np.ones(self.recipe.model.linear.in_features, np.float32)
        return {**super().make_up(length), "features": features}

    def compute_logits(self, model: Any, batch: Batch) -> torch.Tensor:
        if not batch["features"].isfinite().all():  # With a budget, this skips only that record.
            raise unsupported_error("gives features that are not finite numbers", heads.KIND)
        logits: torch.Tensor = model(batch["features"])
        return logits


class FeatureScorer(LabelScorer):
    recipe: FrozenTextClassification

    def prepare_cases(self, records: Sequence[Record]) -> Sequence[Record]:
        rows = self.recipe.extractor.extract(records) if records else ()
        return [{**record, "features": row} for record, row in zip(records, rows, strict=True)]


class FrozenTextClassification(TextClassification):
    objective_class = FeatureObjective
    scorer_class = FeatureScorer

    @staticmethod
    def may_use_bf16(context: TaskContext) -> bool:
        """Only in float32 can `extract_apart` keep a pass's records from affecting each other."""
        return not context.is_private

    def load_model(self, folder: Path, *, rank: int | None, bf16: bool) -> tuple[Any, Any]:
        settings = self.settings
        if rank is not None or settings.fsdp or settings.gradient_checkpointing:
            message = "freezeBase does not work with adapters, fsdp or gradientCheckpointing"
            raise ContractError("BadParameter", f"{message}; remove one of them")
        self.check_stored_head()
        if not self.context.is_private:
            # Adam would scale up the tiny gradients of labels that a member lacks, and erase them.
            self.adam_eps = 0.01
        if self.context.is_initial:
            check_head_is_kept(folder, settings.label_names, freezes_base=True)
        self._folder = folder
        self.classes, config = settings.label_names, heads.load_config(folder)
        bf16 = bf16 and self.may_use_bf16(self.context)
        self._base, tokenizer, missing = load_pretrained(
            AutoModel, folder, settings, heads.KIND, bf16=bf16, frozen=True, config=config
        )
        if lost := [name for name in missing if not name.startswith("pooler.")]:
            raise unsupported_error(f"has no weights for {min(lost)}", heads.KIND)
        heads.prepare_tokenizer(self._base, tokenizer, settings)
        heads.check_padding(self._base, tokenizer)
        self.extractor = FeatureExtractor(self._base, tokenizer, bf16=bf16)
        described = self._base.config.to_diff_dict() | {"dtype": "float32"}  # that of the export
        described |= {"id2label": dict(enumerate(self.classes)), "problem_type": self.problem_type}
        texts = frozen_head.describe(described, tokenizer.model_max_length, tokenizer.pad_token)
        names = torch.from_numpy(self.extractor.extract(tokenize_names(self.classes, tokenizer)))
        return FeatureHead(names, texts, multi_label=settings.multi_label), tokenizer

    def complete_from_export(self, export: Path) -> None:
        """The inverse of `frozen_head.export`."""
        centering, linear = (load_file(export / one / MODEL_FILE) for one in ("3_Dense", "5_Dense"))
        linear["linear.weight"] /= frozen_head.SCALE
        self.model.load_state_dict(linear | {"center": -centering["linear.bias"]})

    def count_vocabulary(self) -> int:
        return count_vocabulary(self._base)

    def create_encoder(self, reader: LabeledTextReader) -> LabeledTextEncoder:
        if reader.options.private:  # what fails now cannot fail on a record
            self.extractor.rehearse(reader.options.max_length)
        return super().create_encoder(reader)

    def prepare_records(self, records: TokenDataset) -> Records:
        scratch = os.environ.get(SCRATCH_ENV)
        digest = base_model.compute_digest(self._folder, Path(scratch) if scratch else None)
        return FeatureDataset(records, self.extractor, digest, private=self.context.is_private)
