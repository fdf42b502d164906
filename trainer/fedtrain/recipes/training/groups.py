"""Groups short records for private passes, in which none can change the result of another.

A record is padded to a width that follows from its own length, and only meets records of that
width. It always gets some padding, because Transformers takes another path for a batch without any.
Records that begin with a cached prefix meet only each other, and their pass brings its own mask.
"""

import bisect
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from fedtrain.recipes.training.batch_invariance import BatchInvariance
from fedtrain.recipes.training.batches import Batch, Record, count_tokens, pad_records, widen_batch
from fedtrain.recipes.training.packing import has_prefix
from fedtrain.recipes.training.recipe import Recipe

WIDTHS = (12, 16, 24, 32, 48, 64, 80, 96, 128)
"""More widths would need more passes, and fewer more padding. A longer record gains little."""
_WIDTHS_AFTER_PREFIX = sorted({*WIDTHS, 20, 40})
_TOKENS = 512
_RECORDS = 64
_VALUES = 1 << 26
"""Most values in the gradients of a group's records."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grouping:
    """widths: those that the model can read; none if it may mix records. size: most records.
    prefix: the recipe's `cached_prefix`."""

    widths: Sequence[int] = ()
    size: int = _RECORDS
    prefix: Sequence[int] = ()

    def split(self, records: Sequence[Record]) -> Iterator[tuple[list[int], int | None]]:
        """The positions of the records of each pass, and its width, or None for a record that
        needs an ordinary pass of its own."""
        groups: dict[tuple[int | None, bool], list[int]] = {}
        for at, record in enumerate(records):
            is_cached = bool(self.prefix) and has_prefix(pad_records([record]), self.prefix)
            groups.setdefault((self._choose_width(record, is_cached), is_cached), []).append(at)
        for (width, _), positions in groups.items():
            size = 1 if width is None else self.count_fitting(width)
            for start in range(0, len(positions), size):
                yield positions[start : start + size], width

    def count_fitting(self, width: int) -> int:
        """The most records in a pass of `width`; none has more tokens than the widest."""
        widest = self.widths[-1]
        return min(self.size, _TOKENS // widest * widest // width)

    def list_cached_widths(self) -> list[int]:
        """The widths for records with the prefix, which is not computed, nor is the last column.

        Both still count in the width, so that such a pass needs no more memory than the widest.
        """
        widths = (len(self.prefix) + computed + 1 for computed in _WIDTHS_AFTER_PREFIX)
        return [one for one in widths if self.prefix and one <= max(self.widths, default=0)]

    def _choose_width(self, record: Record, is_cached: bool) -> int | None:
        if "lengths" in record:
            return None
        if is_cached:
            return next((n for n in self.list_cached_widths() if count_tokens(record) <= n), None)
        # The tokens of a record with features do not reach the model.
        at = 0 if "features" in record else bisect.bisect(self.widths, count_tokens(record))
        return self.widths[at] if at < len(self.widths) else None


def plan_grouping(
    max_length: int,
    trained: Sequence[Tensor] = (),
    *,
    most: int | None = None,
    prefix: Sequence[int] = (),
) -> Grouping:
    """The grouping for a model in which `find_obstacle` has found nothing.

    most: the limit that the manifest sets on the records of a pass, if any.
    """
    size = min(most or _RECORDS, _RECORDS, _VALUES // max(1, sum(one.numel() for one in trained)))
    widths = [width for width in WIDTHS if width <= max_length]
    return Grouping(widths=widths, size=size, prefix=prefix) if size > 1 else Grouping()


def pad_group(records: Sequence[Record], width: int) -> Batch:
    """A batch of `width` tokens with a row for each record, the longest first."""
    batch = pad_records(records)
    return batch if "features" in batch else widen_batch(batch, width)


def differentiate_rows(
    recipe: Recipe[Any], batch: Batch, trained: Sequence[Tensor]
) -> tuple[list[Tensor], Tensor]:
    """The gradients of each row's mean loss, as [rows, *shape] for each parameter; the losses."""
    rows = len(batch["labels"])
    views = {id(one): one.detach().expand(rows, *one.shape).requires_grad_() for one in trained}
    with BatchInvariance(views):
        objective = recipe.objective
        losses = objective.compute_losses(recipe.model, batch) / objective.count_targets(batch)
    gradients = torch.autograd.grad(losses.sum(), list(views.values()), materialize_grads=True)
    return list(gradients), losses.detach()
