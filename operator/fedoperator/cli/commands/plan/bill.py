"""The lines of `fedtrain plan` about GPU hours, and its advice on GPUs that would mostly wait."""

import math
import textwrap
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace

from fedoperator.api.base import parse_duration
from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands.plan import balance, costs
from fedoperator.cli.commands.plan.line import format_seconds
from fedoperator.cli.commands.plan.work import Works
from fedoperator.common.formatting import pluralize
from fedoperator.forecast import gpu_balance, gpu_bill, round_time, round_work
from fedoperator.forecast.estimate import Forecast
from fedoperator.forecast.round_time import RoundTime
from fedoperator.forecast.round_work import Work
from fedoperator.verdicts.waiting import Waiting

_INDENT = " " * 12
_FAST_GPU = 10_000
"""Tokens a second, about those of an H100 with LoRA on 8B. It only decides on a warning."""
_SHORT_ROUND_STARTS = 4
"""A round is short if its steps take less time than this many starts of its pods."""
_LITTLE_WAITING = 0.1
"""A smaller share of waiting is no reason to get more GPUs."""
_USUAL_RECORD_TOKENS = 400
_FEW_TOKENS, _ENOUGH_TOKENS = 1500, 3000
"""For each GPU in a step. With few, Python takes as long to issue a pass as an H100 to run it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inputs:
    """What the bill is made from.

    Attributes:
        training: the seconds of a round's steps at the slowest participant.
        time_round: estimates a round of a spec from those seconds, if the model is known.
        base: the bytes of the base model.
    """

    works: Works
    training: float | None
    time_round: Callable[[TrainingSpec, float], RoundTime | None]
    memory: balance.Memory
    base: int | None
    disk: float
    lacks_line: bool

    @property
    def work(self) -> Work:
        return self.works.slowest


@dataclass(frozen=True, slots=True, kw_only=True)
class Balanced:
    """The training with the GPUs at each participant that come closest to finishing together."""

    gpus: Mapping[str, int]
    seconds: float
    gpu_hours: float
    waiting_share: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Bill:
    """`gpus` includes those at sites, and `cost` is None if a round's time is unknown.
    `waiting` needs each participant's work, and `balanced` a better choice of GPUs."""

    gpus: int
    cost: gpu_bill.Cost | None
    advice: tuple[str, ...]
    assumed: tuple[str, ...] = ()
    not_counted: tuple[str, ...] = ()
    waiting: Waiting | None = None
    balanced: Balanced | None = None


def plan_bill(spec: TrainingSpec, needs: Forecast, given: Inputs) -> Bill | None:
    """None if nothing trains, or nothing has GPUs."""
    gpus = gpu_bill.count_rented(spec, needs)
    if spec.only_evaluates or not gpus:
        return None
    advice = tuple(_advise_on_batch(spec, given.work))
    works = given.works.each or dict.fromkeys(spec.by_name, given.work)
    priced = _price(spec, needs, given, works) if given.training else None
    if priced is None:
        return Bill(gpus=gpus, cost=None, advice=(*_advise_without_time(spec, given), *advice))
    cost, waiting = priced
    bill = Bill(
        gpus=gpus,
        cost=cost,
        advice=advice,
        assumed=tuple(_list_assumptions(spec, given)),
        not_counted=tuple(_list_omissions(spec, given)),
        waiting=waiting if given.works.each else None,
    )
    return _add_balance(spec, needs, given, bill) if waiting.gpu_seconds else bill


def _time_steps(spec: TrainingSpec, works: Mapping[str, Work]) -> dict[str, float]:
    return {name: costs.time_training(spec, work) or 0 for name, work in works.items()}


def _price(
    spec: TrainingSpec, needs: Forecast, given: Inputs, works: Mapping[str, Work]
) -> tuple[gpu_bill.Cost, Waiting] | None:
    """None if the model is unknown."""
    steps = _time_steps(spec, works)
    timing = given.time_round(spec, max(steps.values()))
    if timing is None:
        return None
    waiting = gpu_bill.estimate_waiting(spec, needs, steps)
    evaluators = [given.work] if spec.evaluator else list(works.values())
    times = gpu_bill.Durations(
        round=timing,
        steps=steps,
        all_steps=waiting.seconds,
        base=(given.base or 0) / given.disk,
        evaluation=max(_time_evaluation(spec, work) or 0 for work in evaluators),
    )
    return gpu_bill.estimate_cost(spec, needs, times, given.disk), waiting


def _add_balance(spec: TrainingSpec, needs: Forecast, given: Inputs, bill: Bill) -> Bill:
    """Price the training once more, with the GPUs that would finish together."""
    assert spec.recipe is not None
    old = bill.cost
    assert old is not None
    works, batch = dict(given.works.each), round_work.count_step_records(spec, given.work)
    # More GPUs than a step can fill would need another batch size.
    most = min(batch, batch * (given.work.record_tokens or spec.recipe.usual_length) // _FEW_TOKENS)
    if bill.waiting and (bill.waiting.share or 0) < _LITTLE_WAITING:
        most = 0
    counts, notes = balance.choose_gpus(spec, _time_steps(spec, works), given.memory, most)
    bill = replace(bill, advice=(*notes, *bill.advice))
    if not counts:
        return bill
    now = dict(zip(spec.by_name, _list_gpus(spec), strict=True))
    for name, count in counts.items():
        works[name] = replace(works[name], speed=(works[name].speed or 0) * count / now[name])
    priced = _price(gpu_balance.resize(spec, counts), needs, given, works)
    assert priced is not None
    new, waiting = priced
    balanced = Balanced(
        gpus=now | counts,
        seconds=sum(new.seconds.values()),
        gpu_hours=new.gpu_hours,
        waiting_share=waiting.share or 0,
    )
    saving = gpu_bill.Saving(f"use {balance.format_counts(counts)}", old.gpu_hours - new.gpu_hours)
    best = gpu_bill.choose_saving([old.saving, saving], old.gpu_hours)
    return replace(bill, cost=replace(old, saving=best), balanced=balanced)


def format_bill(spec: TrainingSpec, bill: Bill) -> Iterator[str]:
    first = f"bill        {pluralize(bill.gpus, 'GPU')} at once"
    notes = [*_describe_waiting(bill), *bill.advice]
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


def _describe_waiting(bill: Bill) -> Iterator[str]:
    if (waiting := bill.waiting) and waiting.share:
        yield (
            f"waiting for the slowest ({waiting.slowest}): "
            f"{_format_hours(waiting.gpu_seconds / 3600)}, {waiting.share:.0%} of the GPU time "
            "during steps"
        )
        if not waiting.keeps_gpus:
            yield "PerRound pods release their GPUs, so waiting costs only if you keep renting them"
    if better := bill.balanced:
        yield (
            f"{balance.format_counts(better.gpus)} would finish closer together, with the same "
            f"batch size: {_format_hours(better.gpu_hours)} in {format_seconds(better.seconds)}, "
            f"{better.waiting_share:.0%} waiting"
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
    if given.training:
        return given.training
    longest = 0.0
    for name, gpus in zip(spec.by_name, _list_gpus(spec), strict=True):
        tokens = round_work.count_trained_tokens(spec, given.works.each.get(name, given.work))
        if tokens is None:
            return None
        longest = max(longest, tokens / (_FAST_GPU * max(1, gpus)))
    return longest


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
    length = work.record_tokens or min(_USUAL_RECORD_TOKENS, recipe.usual_length)
    batch = round_work.count_step_records(spec, work)
    each = batch * length // gpus
    if each >= _FEW_TOKENS:
        return
    enough = gpus * math.ceil(_ENOUGH_TOKENS / length)
    remedy = (
        f"set recipe.batchSize: {enough}, which changes every participant's global batch and so "
        "the result"
    )
    if batch < recipe.batch_size:
        remedy = "fewer rounds, because each spreads its records over at least eight steps"
    yield (
        f"with records of {length:,} tokens, a step gives each of {gpus} GPUs only {each:,} "
        f"tokens; use fewer GPUs, or {remedy}"
    )


def _list_assumptions(spec: TrainingSpec, given: Inputs) -> Iterator[str]:
    assert spec.recipe is not None, "only a recipe's rounds have a time"
    yield "all GPUs are rented throughout"
    if not given.works.each:
        yield "all participants take equally long"
    elif spec.recipe.duration is None:
        yield "speed is proportional to the number of GPUs"
    if name := given.works.scaled_from:
        yield f"--tokens-per-second is {name}'s, and all GPUs are alike"
    if given.work.speed:
        yield f"records of {given.work.record_tokens or spec.recipe.usual_length:,} tokens"
    yield f"{round_time.POD_START_SECONDS:g} s to start a pod"
    yield f"volumes of {given.disk / 1e9:.3g} GB/s"
    if spec.evaluation and _time_evaluation(spec, given.work):
        yield f"evaluating is {gpu_bill.EVALUATION_SPEEDUP} times as fast as training"
    if spec.evaluator and spec.stop is None:
        yield "the evaluator keeps up with the rounds"
    if spec.pods != "Resident":
        return
    yield "no Kueue, which turns resident pods off"
    if spec.has_sites:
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
        yield "secure aggregation"
    if spec.fine_tune is not None and spec.fine_tune_rounds is None:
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
