"""What a recipe minimizes: how its records make a batch, and the loss of that batch."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any

import torch

from fedtrain.recipes.training.batches import Batch, Record, pad_records
from fedtrain.recipes.training.loaded_model import LoadedModel


class Objective(ABC):
    """The loss of the steps. Test records get theirs from the `Scorer`, which may differ.

    With `rows_together` in the recipe's row, every batch has the rows of each record one after the
    other, in the order in which the `Encoder` has made them.
    """

    has_separate_answers = False
    """Whether a row's labels are a sequence of their own, which a decoder reads."""
    may_mix_rows = False
    """Whether `compute_losses` may let rows share work; only an ordinary step allows it."""
    cached_prefix: Sequence[int] = ()
    """The leading tokens that private passes take from a cache, instead of computing them."""
    loads_inputs = False
    """Whether a batch has references that `load_inputs` replaces, and so cannot be packed."""

    def __init__(self, recipe: LoadedModel[Any]) -> None:
        self.recipe = recipe
        self.rows_together: int = recipe.settings.info.rows_together

    def collate(self, records: Iterable[Record]) -> Batch:
        """The batch of `pad_records`, to which a recipe may add tensors that have the same rows."""
        return pad_records(records, together=self.rows_together)

    @abstractmethod
    def count_targets(self, batch: Batch) -> torch.Tensor:
        """For each row, the number of things to predict; a step's loss is the mean over all."""

    @abstractmethod
    def compute_losses(self, model: Any, batch: Batch) -> torch.Tensor:
        """For each row, the sum of its targets' losses. `model` is the recipe's, perhaps in DDP.

        A row in which every label is `IGNORED` gives zero, and must still reach the weights.
        """

    def prefetch(self, parts: Sequence[Batch]) -> None:
        """Note the micro-batches that `load_inputs` will get next, after those noted before."""

    def load_inputs(self, part: Batch) -> Batch:
        """The tensors of a micro-batch, including those that are too large for a whole step."""
        return part

    def inspect_model(self) -> None:
        """Probe the model once it is on its device; collective if it is sharded."""

    def begin_private_step(self) -> None:
        """Do the work that all records of a private step share, which depends on none of them."""

    def make_up(self, length: int) -> Record:
        """A record with rows of `length` tokens that takes as much memory as any real one."""
        rows = self.rows_together
        ids = (torch.arange(length) % self.recipe.count_vocabulary()).tolist()
        record = {"input_ids": ids * rows, "labels": [0] * length * rows}
        return record if rows == 1 else record | {"lengths": [length] * rows}
