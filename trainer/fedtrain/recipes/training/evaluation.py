"""Measures a recipe's model on test records, which the ranks share out."""

import functools
import itertools
import math
from collections.abc import Callable, Sequence
from typing import Any

import torch

from fedtrain.common.silence import discard_output
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.training.batches import (
    Record,
    Records,
    count_tokens,
    pad_records,
)
from fedtrain.recipes.training.private_data import FailedPasses
from fedtrain.recipes.training.recipe import Sums
from fedtrain.recipes.training.runner import ModelRunner
from fedtrain.supervisor.progress import tracker

SORTED_TOGETHER = 256
"""How many test records are in memory at once; sorting them by length saves padding."""


def measure(runner: ModelRunner, records: Records) -> dict[str, Any]:
    """The metrics of the model on `records`; collective."""
    return _summarize(runner, records, functools.partial(_count, runner))


def measure_privately(
    runner: ModelRunner, records: Records, failures: FailedPasses
) -> dict[str, Any]:
    """Like `measure`, but no record can make it fail or print anything."""

    def count_or_skip(some: Sequence[Record]) -> Sums:
        try:
            return _count(runner, some)
        except Exception as error:
            if len(some) == 1:
                failures.add(error)
        # Halving finds the records that fail, and the size of micro-batches that fits the memory.
        middle = len(some) // 2
        halves = (some[:middle], some[middle:]) if middle else ()
        return sum(map(count_or_skip, halves), runner.recipe.create_sums())

    if not len(records):
        return {"samples": 0}
    with discard_output():
        metrics = _summarize(runner, records, count_or_skip)
    failures.report(runner.ranks)
    return metrics


@torch.no_grad()
def _summarize(
    runner: ModelRunner, records: Records, count: Callable[[Sequence[Record]], Sums]
) -> dict[str, Any]:
    recipe, ranks = runner.recipe, runner.ranks
    recipe.model.eval()
    mine = range(ranks.rank, len(records), ranks.world)
    sums = recipe.create_sums()
    tracker.report(0, len(records))
    # All ranks make as many turns as the one with the most records.
    for start in range(0, math.ceil(len(records) / ranks.world), SORTED_TOGETHER):
        sums += count([records[at] for at in mine[start : start + SORTED_TOGETHER]])
        tracker.report(min(len(records), (start + SORTED_TOGETHER) * ranks.world), len(records))
    (total,) = runner.sum_ranks(sums)
    return recipe.summarize(total, len(records)) | {"samples": len(records)}


def predict_records(runner: ModelRunner, records: Sequence[Record]) -> list[list[Any]]:
    """For each record, `Recipe.predict` of its rows; collective if the model is sharded."""
    by_record = [split_record(record) for record in records]
    rows = [row for own in by_record for row in own]
    order = sorted(range(len(rows)), key=lambda at: count_tokens(rows[at]), reverse=True)
    outputs: list[Any] = []
    for part in runner.split(pad_records(rows[at] for at in order), training=False):
        with runner.autocast():
            outputs += runner.recipe.predict(runner.move(part))
    # The outputs of fillers come last, and have no row.
    predictions, positions = dict(zip(order, outputs, strict=False)), itertools.count()
    return [[predictions[next(positions)] for _ in own] for own in by_record]


def _count(runner: ModelRunner, records: Sequence[Record]) -> Sums:
    """The sums of some of this rank's records; collective if the model is sharded."""
    recipe, limits = runner.recipe, runner.micro_batches
    sums = recipe.create_sums()
    for record, predictions in zip(records, predict_records(runner, records), strict=True):
        recipe.count(sums, record, predictions)
    with runner.autocast():
        recipe.count_generated(sums, records, tokens=limits.tokens, size=limits.size)
    return sums
