"""`rnd.private` without a privacy budget: gives the script an ordinary shuffled data loader.

With several ranks DDP wraps the model, and each rank gets its own part of the data.
"""

import math
from collections.abc import Iterator
from typing import Any

import torch
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler

from fedtrain.distributed.collective import Ranks
from fedtrain.privacy.loader import as_data_loader, clone_loader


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
) -> tuple[Any, Any, "EpochLoader"]:
    """(model, optimizer, loader) for the script's loop; batch: records in a step of all ranks."""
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

    def __init__(self, loader: "DataLoader[Any]", epochs: float, steps: int | None) -> None:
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
