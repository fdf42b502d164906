"""Gives the script's training loop the records of each private step.

    for x, y in loader:  # each pass of the loop needs one backward() and one optimizer.step()

The loader draws the patients of a step, and gives each rank an equal share of their records.
`microbatch` splits a share into several batches, and the optimizer takes the step after the last
one. A rank whose share is too small gets a record whose gradient does not count, so that every step
has a batch, and all ranks have equally many; a script may therefore communicate in every pass.
"""

import math
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from torch.utils.data import DataLoader, IterableDataset

from fedtrain.distributed.collective import Ranks
from fedtrain.errors import ContractError
from fedtrain.privacy.patients import Patients
from fedtrain.privacy.record_gradients import Gradients


@dataclass(frozen=True, slots=True)
class Batch:
    """One of the batches into which a private step is split.

    counts: whether the optimizer adds the batch's gradients to the step. last: whether the batch is
    the last one of its step.
    """

    records: int
    counts: bool
    last: bool


@dataclass(slots=True, kw_only=True)
class Schedule:
    """Counts a round's private steps, each of which needs both the loader and the optimizer.

    planned: number of private steps in the round. taken: number of steps so far, including steps
    before an interruption. waiting: the batch that the script has received, but not yet trained.
    is_mid_step: whether the step of the last trained batch has further batches.
    """

    planned: int
    taken: int = 0
    waiting: Batch | None = None
    is_mid_step: bool = False

    def finish_batch(self) -> Batch:
        """The batch that the script has just trained. Raises ContractError without a new batch."""
        if self.waiting is None:
            raise ContractError(
                "StepMismatch",
                "optimizer.step() was called without a new batch; call it once for each batch of "
                "the loader that rnd.private returned",
            )
        batch, self.waiting = self.waiting, None
        self.is_mid_step = not batch.last
        return batch


@dataclass(slots=True, kw_only=True)
class PrivateLoader:
    """The batches of a round's remaining private steps; the script can iterate over them once.

    source: a DataLoader for the script's data, whose sampler is not used. rate: probability with
    which a step draws a patient. microbatch: most records in a batch, or None for no limit.
    """

    source: "DataLoader[Any]"
    patients: Patients
    schedule: Schedule
    gradients: Gradients
    ranks: Ranks
    rate: float
    microbatch: int | None
    _started: bool = False
    _drawn: deque[Batch] = field(default_factory=deque)

    def __len__(self) -> int:
        """The number of private steps that are left in the round."""
        return self.schedule.planned - self.schedule.taken

    @property
    def ends_step(self) -> bool:
        """Whether the current batch is the last one of its step, after which a scheduler steps."""
        waiting = self.schedule.waiting
        return not self.schedule.is_mid_step if waiting is None else waiting.last

    def __iter__(self) -> Iterator[Any]:
        if self._started:
            raise ContractError(
                "LoaderUsed",
                "the loader of rnd.private was iterated twice in a round; remove the loop over "
                "epochs, and pass epochs= to rnd.private",
            )
        self._started = True
        return self._batches()

    def _batches(self) -> Iterator[Any]:
        for batch in clone_loader(self.source, batch_sampler=self._sample_batches()):
            self.schedule.waiting = drawn = self._drawn.popleft()
            self.gradients.begin_batch(drawn.records)
            try:
                yield batch
            finally:
                self.gradients.end_batch()
            if self.schedule.waiting is not None:
                raise ContractError(
                    "StepMismatch",
                    "a batch had no optimizer.step(); call it for every batch, even if the loss is "
                    "large or NaN, because the privacy accounting assumes it",
                )

    def _sample_batches(self) -> Iterator[list[int]]:
        """The records of each batch; workers of the DataLoader may ask for later batches early."""
        for _ in range(len(self)):
            records = self.patients.draw(self.rate).tolist()
            share = records[self.ranks.rank :: self.ranks.world]
            largest = max(1, math.ceil(len(records) / self.ranks.world))
            size = self.microbatch or largest
            for at in range(0, largest, size):
                batch, last = share[at : at + size], at + size >= largest
                self._drawn.append(Batch(len(batch) or 1, counts=bool(batch), last=last))
                yield batch or [0]


def as_data_loader(data: Any) -> "DataLoader[Any]":
    """A DataLoader for `data`, a dataset or a DataLoader whose sampler is not used.

    Raises ContractError if the data have no length.
    """
    source = data if isinstance(data, DataLoader) else DataLoader(data)
    if isinstance(source.dataset, IterableDataset) or not hasattr(source.dataset, "__len__"):
        kind = type(source.dataset).__name__
        message = f"rnd.private: a {kind} is not a map-style dataset"
        raise ContractError("DataUnsupported", f"{message}; pass one with __len__ and __getitem__")
    return source


def clone_loader(source: "DataLoader[Any]", **sampling: Any) -> "DataLoader[Any]":
    """A DataLoader that makes batches as `source` does, with another sampler."""
    return DataLoader(
        source.dataset,
        collate_fn=source.collate_fn,
        num_workers=source.num_workers,
        pin_memory=source.pin_memory,
        timeout=source.timeout,
        worker_init_fn=source.worker_init_fn,
        multiprocessing_context=source.multiprocessing_context,
        prefetch_factor=source.prefetch_factor,
        **sampling,
    )
