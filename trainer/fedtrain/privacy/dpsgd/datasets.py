"""Reads a script's dataset so that each record is collated alone, and no padding sees two."""

import copy
import functools
from collections.abc import Callable, Hashable, Iterable, Iterator, MutableMapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils.data import (
    DataLoader,
    Dataset,
    IterableDataset,
    TensorDataset,
    default_collate,
    get_worker_info,
)

from fedtrain.errors import ContractError
from fedtrain.privacy.dpsgd import randomness


def as_data_loader(data: Any) -> DataLoader[Any]:
    """A DataLoader for `data`, a dataset or a DataLoader whose sampler is not used.

    Raises ContractError if the data have no length.
    """
    dataset = data.dataset if isinstance(data, DataLoader) else data
    if isinstance(dataset, IterableDataset) or not hasattr(dataset, "__len__"):
        message = f"a {type(dataset).__name__} is not a map-style dataset"
        raise ContractError("DataUnsupported", f"{message}; pass one with __len__ and __getitem__")
    return data if isinstance(data, DataLoader) else DataLoader(data)


def clone_loader(source: DataLoader[Any], **changes: Any) -> DataLoader[Any]:
    """A DataLoader with the dataset and the workers of `source`, but another sampler."""
    kept = ["dataset", "collate_fn", "num_workers", "pin_memory", "timeout", "worker_init_fn"]
    kept += ["multiprocessing_context", "prefetch_factor"]
    return DataLoader(**{name: getattr(source, name) for name in kept} | changes)


def read_each(
    source: DataLoader[Any], reader: Dataset[Any], keys: Iterator[Any], *, is_secret: bool
) -> Iterable[Any]:
    """Read `reader[key]` for each key, in the workers of `source` if it has any.

    is_secret: whether nobody may be able to replay a random augmentation of the records.
    """
    if is_secret:
        randomness.reseed_generators()
    if not source.num_workers:
        return map(reader.__getitem__, keys)
    begin = functools.partial(_begin_worker, source.worker_init_fn, is_secret)
    unbatched = {"batch_size": None, "collate_fn": _keep, "worker_init_fn": begin}
    return clone_loader(source, dataset=reader, sampler=keys, **unbatched)


def _begin_worker(begin: Callable[[int], None] | None, is_secret: bool, number: int) -> None:
    worker: Any = get_worker_info()
    # The script's function and its dataset expect to find that dataset here.
    object.__setattr__(worker, "dataset", worker.dataset.dataset)
    if begin is not None:
        begin(number)
    if is_secret:
        randomness.reseed_generators()


def _keep(batch: Any) -> Any:
    return batch


class Single(Dataset[Any]):
    """Maps an index to that record, as a batch of one."""

    def __init__(self, source: DataLoader[Any]) -> None:
        self.dataset, self._collate = source.dataset, source.collate_fn

    def __getitem__(self, index: int) -> Any:
        return self._collate(_read_records(self.dataset, [index]))


@dataclass(frozen=True, slots=True)
class Stack:
    """Records of one shape, each as a batch of one.

    template: the structure of a record. tensors: each of its tensors for all records, of shape
    [records, *shape]; or None if the template is a record that cannot be stacked with others.
    """

    template: Any
    tensors: list[Tensor] | None

    def __len__(self) -> int:
        return 1 if self.tensors is None else self.tensors[0].shape[0]

    def build_record(self, tensors: Sequence[Tensor]) -> Any:
        """A record like the template, with other tensors."""
        rest = iter(tensors)
        return map_tensors(lambda _: next(rest), self.template)

    def split(self, size: int, device: torch.device) -> Iterator[Stack]:
        """Stacks of at most `size` records on `device`."""
        if self.tensors is None:
            yield Stack(map_tensors(lambda tensor: tensor.to(device), self.template), None)
            return
        if len(self) <= size and all(one.device == device for one in self.tensors):
            yield self
            return
        for at in range(0, len(self), size):
            yield Stack(self.template, [one[at : at + size].to(device) for one in self.tensors])

    def list_records(self) -> list[Any]:
        if self.tensors is None:
            return [self.template]
        return [self.build_record(own) for own in zip(*self.tensors, strict=True)]


class Stacked(Dataset[list[Stack]]):
    """Maps a list of indices to the stacks of those records."""

    def __init__(self, source: DataLoader[Any]) -> None:
        self.dataset, self._collate = source.dataset, source.collate_fn

    def __getitem__(self, indices: list[int]) -> list[Stack]:
        if not indices:
            return []
        is_default = self._collate is default_collate
        if is_default and type(self.dataset) is TensorDataset:
            chosen = torch.from_numpy(np.array(indices))
            tensors = [
                one.index_select(0, chosen.to(one.device)).unsqueeze(1)
                for one in self.dataset.tensors
            ]
            return [Stack(tensors, tensors)]
        records = _read_records(self.dataset, indices)
        if not is_default:
            records = [self._collate([record]) for record in records]
        groups: dict[Hashable, list[Any]] = {}
        for record in records:
            groups.setdefault(_describe(record, has_numbers=is_default), []).append(record)
        alone = groups.pop(None, [])
        stacks = [Stack(default_collate([one]) if is_default else one, None) for one in alone]
        for group in groups.values():
            stacks.append(_unsqueeze(default_collate(group)) if is_default else _stack(group))
        return stacks


def _read_records(dataset: Any, indices: list[int]) -> list[Any]:
    read_many = getattr(dataset, "__getitems__", None)
    records: list[Any] = read_many(indices) if read_many else [dataset[at] for at in indices]
    return records


def _unsqueeze(batch: Any) -> Stack:
    template = map_tensors(lambda tensor: tensor[:1], batch)
    return Stack(template, [tensor.unsqueeze(1) for tensor in _list_tensors(batch)])


def _stack(records: list[Any]) -> Stack:
    columns = zip(*map(_list_tensors, records), strict=True)
    return Stack(records[0], [torch.stack(column) for column in columns])


def _describe(value: Any, *, has_numbers: bool) -> Hashable:
    """What records must share to be stacked, or None if `value` has anything but tensors.

    has_numbers: whether numbers and arrays are about to become tensors.
    """
    if isinstance(value, Tensor):
        return (value.shape, value.dtype) if value.layout is torch.strided else None
    if isinstance(value, np.ndarray | np.number):
        return (value.shape, value.dtype) if has_numbers else None
    if isinstance(value, int | float):
        return type(value).__name__ if has_numbers else None
    if not isinstance(value, MutableMapping | tuple | list) or not value:
        return None
    names = tuple(value) if isinstance(value, MutableMapping) else ()
    items = value.values() if isinstance(value, MutableMapping) else value
    parts = tuple(_describe(item, has_numbers=has_numbers) for item in items)
    return None if any(part is None for part in parts) else (type(value), names, parts)


def _list_tensors(value: Any) -> list[Tensor]:
    found: list[Tensor] = []
    map_tensors(found.append, value)
    return found


def map_tensors(change: Callable[[Tensor], Any], value: Any) -> Any:
    """A copy of nested mappings, tuples and lists in which `change` has replaced each tensor."""
    if isinstance(value, Tensor):
        return change(value)
    if isinstance(value, MutableMapping):
        changed = copy.copy(value)
        changed.update({name: map_tensors(change, item) for name, item in value.items()})
        return changed
    if isinstance(value, tuple | list):
        items = [map_tensors(change, item) for item in value]
        return getattr(type(value), "_make", type(value))(items)  # a named tuple has _make
    return value
