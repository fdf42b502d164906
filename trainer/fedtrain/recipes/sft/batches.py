"""Chooses the records of each step, pads them, and splits them into micro-batches."""

import itertools
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

import torch

IGNORED = -100
"""The label of a token that is not learned."""

Record = Mapping[str, Sequence[int]]
Batch = dict[str, torch.Tensor]
"""`input_ids`, `attention_mask` and `labels`, each of shape (records, tokens)."""


class Records(Protocol):
    def __len__(self) -> int: ...

    def __getitem__(self, index: int, /) -> Record: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundBatches:
    """One rank's share of each step of a round.

    The round draws `count` records from shuffled passes over `records`. Which records make a step
    depends only on the seed, so any number of ranks takes the same steps. A resumed round leaves
    out the first `done` steps.
    """

    records: Records
    count: int
    batch_size: int
    seed: int
    rank: int = 0
    world: int = 1
    done: int = 0

    def __len__(self) -> int:
        return math.ceil(self.count / self.batch_size)

    def __iter__(self) -> Iterator[Batch]:
        order = itertools.islice(self._shuffle(), self.done * self.batch_size, self.count)
        while step := list(itertools.islice(order, self.batch_size)):
            # Dealing the records out by length gives the ranks about the same work.
            records = sorted((self.records[index] for index in step), key=_count_tokens)
            yield pad_records(records[self.rank :: self.world])

    def _shuffle(self) -> Iterator[int]:
        generator = torch.Generator().manual_seed(self.seed)
        while True:
            yield from map(int, torch.randperm(len(self.records), generator=generator).numpy())


def pad_records(records: Iterable[Record]) -> Batch:
    """Make a batch, padded on the right, with the longest record first."""
    ordered = sorted(records, key=_count_tokens, reverse=True)
    shape = len(ordered), max(map(_count_tokens, ordered), default=0)
    ids, mask = torch.zeros(shape, dtype=torch.long), torch.zeros(shape, dtype=torch.long)
    labels = torch.full(shape, IGNORED)
    for row, record in enumerate(ordered):
        length = _count_tokens(record)
        ids[row, :length] = torch.tensor(record["input_ids"])
        labels[row, :length] = torch.tensor(record["labels"])
        mask[row, :length] = 1
    return {"input_ids": ids, "attention_mask": mask, "labels": labels}


def split_batch(batch: Batch, *, size: int | None, tokens: int) -> list[Batch]:
    """Split a batch of `pad_records` into micro-batches, each only as wide as its longest record.

    A micro-batch has `size` records or, if that is None, as many as fit into `tokens` tokens.
    """
    lengths = batch["attention_mask"].sum(dim=1).tolist()
    parts, start = [], 0
    while start < len(lengths):
        width = lengths[start]
        end = start + (size or max(1, tokens // width))
        parts.append({name: rows[start:end, :width].contiguous() for name, rows in batch.items()})
        start = end
    return parts


def _count_tokens(record: Record) -> int:
    return len(record["input_ids"])
