"""Ordinary training in shuffled batches, for a private script that runs without a budget."""

import itertools
import math
from collections.abc import Iterator, Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler

from fedtrain.distributed.collective import Ranks
from fedtrain.errors import ContractError, DataError
from fedtrain.privacy.dpsgd import mechanism
from fedtrain.privacy.dpsgd.datasets import as_data_loader, clone_loader
from fedtrain.privacy.dpsgd.steps import list_trained


def wrap(
    model: Any,
    optimizer: Any,
    data: Any,
    *,
    batch: int,
    epochs: float,
    steps: int | None,
    seed: int,
    ranks: Ranks,
) -> tuple[Any, Any, EpochLoader]:
    """(model, optimizer, loader) for the loop of `rnd.private`; batch: records in a step of all
    ranks. With several ranks DDP wraps the model, and each rank gets its own part of the data."""
    source = as_data_loader(data)
    if ranks.world == 1:
        generator = torch.Generator().manual_seed(seed)
        loader = clone_loader(source, batch_size=batch, shuffle=True, generator=generator)
        return model, optimizer, EpochLoader(loader, epochs, steps)
    sampler: DistributedSampler[Any] = DistributedSampler(
        source.dataset, ranks.world, ranks.rank, seed=seed
    )
    loader = clone_loader(source, batch_size=max(1, batch // ranks.world), sampler=sampler)
    if not isinstance(model, DistributedDataParallel):
        model = DistributedDataParallel(model)
    return model, optimizer, EpochLoader(loader, epochs, steps)


class EpochLoader:
    """Batches of several passes over the data, in another order in each pass."""

    ends_step = True
    """As in `PrivateLoader`; without a budget, every batch is a whole step."""

    def __init__(self, loader: DataLoader[Any], epochs: float, steps: int | None) -> None:
        self._loader = loader
        self._count = steps if steps and len(loader) else math.ceil(epochs * len(loader))
        self._passes = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Any]:
        left = self._count
        while left > 0:
            if isinstance(self._loader.sampler, DistributedSampler):
                self._loader.sampler.set_epoch(self._passes)
            self._passes += 1
            for batch in self._loader:
                yield batch
                left -= 1
                if not left:
                    return


class PlainSteps:
    """Like `PrivateSteps`, but each step takes the mean gradient of the next `batch` records."""

    def __init__(
        self,
        optimizer: torch.optim.Optimizer,
        records: int,
        *,
        batch: int,
        epochs: float,
        steps: int | None,
        seed: int,
        ranks: Ranks,
    ) -> None:
        if batch < 1 or not epochs > 0:
            raise ContractError("BadSteps", f"batch={batch} and epochs={epochs} must be positive")
        if not records:
            raise DataError("NoSamples", "rnd.train_privately got no records")
        self.optimizer, self.ranks = optimizer, ranks
        self.trained = list_trained(optimizer)
        self.planned, self.taken = steps or math.ceil(epochs * math.ceil(records / batch)), 0
        generator = torch.Generator().manual_seed(seed)
        orders = (torch.randperm(records, generator=generator) for _ in itertools.count())
        self._batches = enumerate(part for order in orders for part in torch.split(order, batch))
        self._records, self._batch = records, batch
        self._sums = mechanism.create_sums(self.trained)

    def draw(self) -> list[int]:
        # A resumed round skips the batches of its earlier steps.
        records: list[int] = next(one for at, one in self._batches if at >= self.taken).tolist()
        return records

    def divide(self, records: list[int]) -> list[list[int]]:
        return [records[rank :: self.ranks.world] for rank in range(self.ranks.world)]

    def begin_pass(self) -> None:
        """Leave the random generators as the round's seed has set them."""

    @torch.no_grad()
    def add(self, gradients: Sequence[Tensor]) -> None:
        for total, part in zip(self._sums, gradients, strict=True):
            total.add_(part.sum(0, dtype=total.dtype))

    @torch.no_grad()
    def finish(self) -> None:
        done = self.taken % math.ceil(self._records / self._batch) * self._batch
        count = min(self._batch, self._records - done)  # an epoch's last batch may be smaller
        for parameter, total in zip(self.trained, self._sums, strict=True):
            if self.ranks.world > 1:
                dist.all_reduce(total)
            parameter.grad = (total / count).to(parameter.dtype)
            total.zero_()
        self.optimizer.step()
        self.taken += 1
