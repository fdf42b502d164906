"""What a recipe supplies: how to load the model, encode a record, compute the loss, and count."""

import argparse
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import torch
from numpy.typing import NDArray

from fedtrain.recipes.data import DataOptions, Encoder, TokenDataset
from fedtrain.recipes.training.activations import configure_checkpointing
from fedtrain.recipes.training.batches import Batch, Record, Records
from fedtrain.recipes.training.loading import count_vocabulary, limit_length
from fedtrain.recipes.training.settings import Tuning
from fedtrain.recipes.training.stored_model import read_reading
from fedtrain.supervisor.task_reader import read_task, runs_local_only

Sums = NDArray[np.float64]
"""Numbers that add up over records and ranks, from which the metrics follow."""


class Recipe(ABC):
    """A task for a pretrained model. The constructor loads the model and sets these attributes.

    Args:
        folder: The base model's files.
        args: The command line, with an attribute for each setting that travels as an argument.
        rank: The rank of LoRA, or None for no adapter.
        bf16: Whether frozen weights may be kept in bfloat16.
    """

    name: ClassVar[str]
    """The recipe's row in `fedtrain.contract.RECIPES`."""

    model: Any
    tokenizer: Any
    has_separate_answers = False
    """Whether a row's labels are a sequence of their own, which a decoder reads."""
    optimizes_steps: bool
    """Whether the recipe itself chooses how to compute a step fastest. That changes the rounding,
    so a training that has a budget or began before 0.6.0 does not."""
    may_mix_rows = False
    """Whether `compute_losses` may let rows share work; only an ordinary step allows it."""
    cached_prefix: Sequence[int] = ()
    """The leading tokens that private passes take from a cache, instead of computing them."""

    def __init__(
        self,
        folder: Path,
        args: argparse.Namespace,
        tuning: Tuning,
        *,
        rank: int | None,
        bf16: bool,
    ) -> None:
        self.args, self.tuning = args, tuning
        reading, task = read_reading(), read_task()
        self.began_before_0_5 = reading < 3
        has_budget = runs_local_only() or (task is not None and task.budget is not None)
        self.optimizes_steps = reading >= 4 and not has_budget
        self.model, self.tokenizer = self.load_model(folder, tuning, rank=rank, bf16=bf16)
        self.may_keep_activations = configure_checkpointing(
            self.model,
            required=tuning.gradient_checkpointing,
            keep_activations=args.keep_activations,
        )

    @property
    def needs_trained_head(self) -> bool:
        """Whether the base model's own head will be scored, rather than a trained or stored one."""
        task = read_task()
        return bool(self.args.evaluate_only) and (task is None or task.model is None)

    @abstractmethod
    def load_model(
        self, folder: Path, tuning: Tuning, *, rank: int | None, bf16: bool
    ) -> tuple[Any, Any]:
        """Return the model to train and its tokenizer. Raises ContractError (ModelUnsupported)."""

    def prepare_export(self) -> tuple[Any, dict[str, str]]:
        """The tokenizer that is published with the model, and any further texts."""
        return self.tokenizer, {}

    @abstractmethod
    def create_encoder(self, options: DataOptions) -> Encoder: ...

    @abstractmethod
    def count_targets(self, batch: Batch) -> torch.Tensor:
        """For each row, the number of things to predict; a step's loss is the mean over all."""

    @abstractmethod
    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        """For each row, the sum of its targets' losses. `model` is `self.model`, perhaps in DDP.

        A row in which every label is `IGNORED` gives zero, and must still reach the weights.
        """

    @abstractmethod
    def predict(self, batch: Batch) -> Sequence[Any]:
        """For each row of `batch`, whatever `count` needs to know of the model's output."""

    @abstractmethod
    def create_sums(self) -> Sums:
        """The sums of no records."""

    @abstractmethod
    def count(self, sums: Sums, record: Record, predictions: Sequence[Any]) -> None:
        """Add a record to `sums`, given the result of `predict` for each of its sequences."""

    @abstractmethod
    def summarize(self, sums: Sums, samples: int) -> dict[str, Any]:
        """The metrics of `samples` records, as an `evaluate` function returns them."""

    @abstractmethod
    def preview(self, record: Record) -> Iterable[str]:
        """A title, and lines that show the data's owner what the model learns of a record."""

    def take_warnings(self) -> list[str]:
        """What the owner of the data should know about the evaluation that was summarized last."""
        return []

    def inspect_model(self) -> None:  # noqa: B027
        """Probe the model once it is on its device; collective if it is sharded."""

    def begin_private_step(self) -> None:  # noqa: B027
        """Do the work that all records of a private step share, which depends on none of them."""

    def prepare_records(self, records: TokenDataset, *, private: bool) -> Records:
        """What the model gets of the cached records; by default, their tokens."""
        return records

    def select_tests(self, records: Records) -> Records:
        """The test records that an evaluation measures."""
        return records

    def count_generated(  # noqa: B027
        self, sums: Sums, records: Sequence[Record], *, tokens: int, size: int | None
    ) -> None:
        """Add to `sums` what the model generates for a rank's records, within the limits of a
        micro-batch; collective if the model is sharded."""

    def limit_length(self, max_length: int) -> int:
        """`max_length`, or the most tokens that the model can read if that is less."""
        return limit_length(self.model, max_length)

    def count_vocabulary(self) -> int:
        return count_vocabulary(self.model)

    def make_up(self, length: int) -> Record:
        """A record of `length` tokens that takes as much memory as any real one."""
        ids = (torch.arange(length) % self.count_vocabulary()).tolist()
        return {"input_ids": ids, "labels": [0] * length}
