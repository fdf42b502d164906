"""Measures a recipe's model on test records, which the ranks share out."""

import functools
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import torch

from fedtrain.common.silence import discard_output
from fedtrain.recipes.training.batch_progress import report_batches
from fedtrain.recipes.training.batches import Record, Records
from fedtrain.recipes.training.leads import Outcomes
from fedtrain.recipes.training.private_data import FailedPasses
from fedtrain.recipes.training.runner import ModelRunner
from fedtrain.recipes.training.scorer import Totals

SORTED_TOGETHER = 256
"""How many test records are in memory at once; sorting them by length saves padding."""


@dataclass(frozen=True, slots=True)
class Measurement:
    """The metrics, and the model's `outcomes` on each of the `records`."""

    metrics: dict[str, Any]
    outcomes: Outcomes = field(default_factory=Outcomes)
    records: Records = ()


def measure(runner: ModelRunner, records: Records) -> Measurement:
    """The metrics of the model on `records`; collective."""
    return _summarize(
        runner, records, functools.partial(runner.recipe.scorer.count_records, runner)
    )


def measure_privately(runner: ModelRunner, records: Records, failures: FailedPasses) -> Measurement:
    """Like `measure`, but no record can make it fail or print anything."""

    def count_or_skip(some: Sequence[Record]) -> Totals:
        try:
            return runner.recipe.scorer.count_records(runner, some)
        except Exception as error:
            if len(some) == 1:
                failures.add(error)
                return Totals(right=[False], parts=[{}])
        # Halving finds the records that fail, and the size of micro-batches that fits the memory.
        middle = len(some) // 2
        halves = (some[:middle], some[middle:]) if some else ()
        return sum(map(count_or_skip, halves), Totals())

    if not len(records):
        return Measurement({"samples": 0})
    with discard_output():
        found = _summarize(runner, records, count_or_skip)
    failures.report(runner.ranks)
    return found


@torch.no_grad()
def _summarize(
    runner: ModelRunner, records: Records, count: Callable[[Sequence[Record]], Totals]
) -> Measurement:
    recipe, ranks = runner.recipe, runner.ranks
    recipe.model.eval()
    mine = range(ranks.rank, len(records), ranks.world)
    totals = Totals()
    together, weight = SORTED_TOGETHER * ranks.world, ranks.world / recipe.scorer.passes
    # All ranks make as many turns as the one with the most records.
    for start in range(0, math.ceil(len(records) / ranks.world), SORTED_TOGETHER):
        with report_batches(start * ranks.world, together, len(records), weight=weight):
            totals += count([records[at] for at in mine[start : start + SORTED_TOGETHER]])
    by_rank = ranks.gather(totals)
    totals = sum(by_rank, Totals())
    metrics = recipe.scorer.summarize(totals, len(records)) | {"samples": len(records)}
    right = _interleave([own.right for own in by_rank], len(records))
    parts = _interleave([own.parts for own in by_rank], len(records))
    return Measurement(metrics, Outcomes.from_records(right, parts), records)


def _interleave[T](by_rank: Sequence[Sequence[T]], count: int) -> list[T]:
    """The ranks' values in the order of the records, or none unless each record has one."""
    if sum(map(len, by_rank)) != count:
        return []
    return [by_rank[at % len(by_rank)][at // len(by_rank)] for at in range(count)]
