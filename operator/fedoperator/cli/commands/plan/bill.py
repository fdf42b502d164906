"""The lines of `fedtrain plan` about GPU hours, and its advice on GPUs that would mostly wait."""

import argparse
import math
import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass

from fedoperator.api.base import parse_duration
from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands.plan.line import format_seconds
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import pluralize
from fedoperator.forecast import gpu_bill, round_time, round_work
from fedoperator.forecast.estimate import Forecast
from fedoperator.forecast.round_time import RoundTime
from fedoperator.forecast.round_work import Work

_INDENT = " " * 12
_FAST_GPU = 10_000
"""Tokens a second, about those of an H100 with LoRA on 8B. It only decides on a warning."""
_SHORT_ROUND_STARTS = 4
"""A round is short if its steps take less time than this many starts of its pods."""
_USUAL_RECORD_TOKENS = 400
_FEW_TOKENS, _ENOUGH_TOKENS = 1500, 3000
"""For each GPU in a step. With few, Python takes as long to issue a pass as an H100 to run it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inputs:
    """`training` is the seconds of a round's steps, and `base` the bytes of the base model."""

    work: Work
    training: float | None
    timing: RoundTime | None
    base: int | None
    disk: float
    lacks_line: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Bill:
    """`gpus` includes those at sites, and `cost` is None if a round's time is unknown."""

    gpus: int
    cost: gpu_bill.Cost | None
    advice: tuple[str, ...]
    assumed: tuple[str, ...] = ()
    not_counted: tuple[str, ...] = ()


def parse_count(text: str) -> int:
    """The number in an option like 400 or 50k."""
    match = re.fullmatch(r"([1-9][0-9]{0,11})([kM]?)", text)
    if match is None:
        raise argparse.ArgumentTypeError(f"{text!r} is not a count; use a value like 400 or 50k")
    return int(match[1]) * {"": 1, "k": 10**3, "M": 10**6}[match[2]]


def read_work(spec: TrainingSpec, options: argparse.Namespace) -> Work:
    records, length = options.records, options.record_tokens
    if spec.recipe is None and (records or length):
        raise UsageError("--records and --record-tokens need spec.recipe; remove them for a script")
    if spec.only_evaluates and (records or length):
        raise UsageError("--records and --record-tokens are about training, but rounds is 0")
    if spec.recipe and length and length > spec.recipe.max_length:
        raise UsageError(
            f"--record-tokens {length} exceeds spec.recipe.maxLength ({spec.recipe.max_length}); "
            "give the mean length after truncation, and count each window of a text as a record"
        )
    return Work(records=records, record_tokens=length, speed=options.tokens_per_second)


def plan_bill(spec: TrainingSpec, needs: Forecast, given: Inputs) -> Bill | None:
    """None if nothing trains, or nothing has GPUs."""
    gpus = gpu_bill.count_rented(spec, needs)
    if spec.only_evaluates or not gpus:
        return None
    advice = tuple(_advise_on_batch(spec, given.work))
    if given.timing is None:
        return Bill(gpus=gpus, cost=None, advice=(*_advise_without_time(spec, given), *advice))
    times = gpu_bill.Durations(
        round=given.timing,
        base=(given.base or 0) / given.disk,
        evaluation=_time_evaluation(spec, given.work) or 0,
    )
    return Bill(
        gpus=gpus,
        cost=gpu_bill.estimate_cost(spec, needs, times, given.disk),
        advice=advice,
        assumed=tuple(_list_assumptions(spec, given)),
        not_counted=tuple(_list_omissions(spec, given)),
    )


def format_bill(spec: TrainingSpec, bill: Bill) -> Iterator[str]:
    first = f"bill        {pluralize(bill.gpus, 'GPU')} at once"
    notes = list(bill.advice)
    if cost := bill.cost:
        time = format_seconds(sum(cost.seconds.values()))
        yield f"{first} for {time}: {_format_hours(cost.gpu_hours)}, {cost.share:.1%} in steps"
        for name, seconds in cost.seconds.items():
            yield f"{_INDENT}  {name}: {format_seconds(seconds)}"
        if cost.saving:
            notes.insert(0, f"to save {_format_hours(cost.saving.gpu_hours)}, {cost.saving.change}")
        notes.append(f"assumed: {'; '.join(bill.assumed)}")
        notes.append(f"not counted: {'; '.join(bill.not_counted)}")
    else:
        yield first
    if spec.evaluation and not (spec.evaluator or spec.stop or spec.pods == "Resident"):
        notes.append("with only these GPUs, an evaluation and the next round take turns")
    for note in notes:
        yield from textwrap.wrap(
            _INDENT + note, 100, subsequent_indent=f"{_INDENT}  ", break_on_hyphens=False
        )


def warn_of_restarts(spec: TrainingSpec, given: Inputs) -> Iterator[str]:
    seconds, start = _guess_training(spec, given), round_time.time_start(given.base, given.disk)
    if _has_restarts(spec) and seconds is not None and seconds < _SHORT_ROUND_STARTS * start:
        basis = "" if given.training else f" if a GPU trains {_FAST_GPU:,} tokens a second"
        yield (
            f"warning: pods with GPUs restart in every round, which takes about "
            f"{format_seconds(start)}, for {format_seconds(seconds)} of steps{basis}; set "
            "pods: Resident"
        )


def warn_of_short_deadline(spec: TrainingSpec, training: float | None) -> Iterator[str]:
    deadline = spec.quorum.deadline
    if deadline and training and training > parse_duration(deadline).total_seconds():
        yield (
            f"warning: a round's steps take {format_seconds(training)}, so they miss "
            f"quorum.deadline ({deadline}); raise it, or shorten the rounds"
        )


def _list_gpus(spec: TrainingSpec) -> list[int]:
    return [gpu_bill.sum_gpus(spec, [one]) for one in spec.participants]


def _has_restarts(spec: TrainingSpec) -> bool:
    return spec.pods != "Resident" and spec.rounds > 1 and any(_list_gpus(spec))


def _guess_training(spec: TrainingSpec, given: Inputs) -> float | None:
    tokens = round_work.count_trained_tokens(spec, given.work)
    if given.training or tokens is None:
        return given.training
    return tokens / (_FAST_GPU * max(1, min(_list_gpus(spec))))


def _time_evaluation(spec: TrainingSpec, work: Work) -> float | None:
    tokens = round_work.count_tested_tokens(spec, work)
    if tokens is None or work.speed is None:
        return None
    return tokens / (gpu_bill.EVALUATION_SPEEDUP * work.speed)


def _advise_without_time(spec: TrainingSpec, given: Inputs) -> Iterator[str]:
    if given.training:
        yield "for the GPU hours, pass --parameters or --model"
    elif spec.recipe and not spec.shares_noise:
        records = "" if spec.recipe.steps else ", --records"
        yield f"for the GPU hours, pass --tokens-per-second{records} and --record-tokens"
    if _has_restarts(spec) and _guess_training(spec, given) is None:
        yield "pods restart in every round; if a round takes only minutes, set pods: Resident"


def _advise_on_batch(spec: TrainingSpec, work: Work) -> Iterator[str]:
    """With a budget, each record has a pass of its own, so a larger batch would not help."""
    recipe, gpus = spec.recipe, max(_list_gpus(spec))
    if recipe is None or spec.budget is not None or gpus < 2:
        return
    length = work.record_tokens or min(_USUAL_RECORD_TOKENS, recipe.max_length)
    each = recipe.batch_size * length // gpus
    if each < _FEW_TOKENS:
        enough = gpus * math.ceil(_ENOUGH_TOKENS / length)
        yield (
            f"with records of {length:,} tokens, a step gives each of {gpus} GPUs only {each:,} "
            f"tokens; set recipe.batchSize: {enough} if enough steps remain, or use fewer GPUs"
        )


def _list_assumptions(spec: TrainingSpec, given: Inputs) -> Iterator[str]:
    assert spec.recipe is not None, "only a recipe's rounds have a time"
    yield "all GPUs are rented throughout"
    yield "all participants take equally long"
    if given.work.speed:
        yield f"records of {given.work.record_tokens or spec.recipe.max_length:,} tokens"
    yield f"{round_time.POD_START_SECONDS:g} s to start a pod"
    yield f"volumes of {given.disk / 1e9:.3g} GB/s"
    if spec.evaluation and _time_evaluation(spec, given.work):
        yield f"evaluating is {gpu_bill.EVALUATION_SPEEDUP} times as fast as training"
    if spec.evaluator and spec.stop is None:
        yield "the evaluator keeps up with the rounds"
    if spec.pods != "Resident":
        return
    yield "no Kueue, which turns resident pods off"
    if any(one.site for one in spec.participants):
        yield "sites keep their processes between rounds"
    if spec.idle_timeout:
        yield "no pod reaches idleTimeout"


def _list_omissions(spec: TrainingSpec, given: Inputs) -> Iterator[str]:
    assert spec.recipe is not None, "only a recipe's rounds have a time"
    yield from ("downloading images and the base model", "tokenizing", "failures")
    if given.base is None:
        yield "loading and storing the base model, whose size is unknown"
    if given.lacks_line:
        yield "the sites' transfers"
    if spec.key_holders:
        yield "sealing and opening updates"
    if spec.fine_tune is not None:
        yield "personalization.fineTune"
    if spec.evaluation is None:
        return
    if _time_evaluation(spec, given.work) is None:
        yield "evaluations, which need a speed, and maxTestRecords or holdOut with --records"
    if spec.recipe.max_new_tokens:
        yield "generating answers"
    if spec.evaluation.memorization:
        yield "the check of memorization"


def _format_hours(hours: float) -> str:
    return f"{hours:,.0f} GPU hours" if hours >= 100 else f"{hours:.2f} GPU hours"
