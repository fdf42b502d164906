"""Estimates the GPU hours of a whole training, and finds the change that would save the most.

All GPUs count as rented from the first pod that needs one to the last, also while they wait.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from fedoperator.api.participant import Participant
from fedoperator.api.round_status import TaskEnd
from fedoperator.api.trainer import count_all_gpus
from fedoperator.api.training import TrainingSpec
from fedoperator.forecast import gpu_fit, round_time
from fedoperator.forecast.estimate import Forecast
from fedoperator.forecast.round_time import RoundTime
from fedoperator.rounds.scores import personalization
from fedoperator.verdicts.waiting import Waiting, sum_waiting
from fedtrain.contract import Role

EVALUATION_SPEEDUP = 2
"""An evaluation has no backward pass, which is about half of a step with LoRA."""

_STEPS, _STARTS, _BASE = "steps", "start pods", "load the base model"
_BETWEEN, _CHECKPOINTS = "between rounds", "checkpoints"
_EVALUATIONS, _ALONE = "evaluations", "the baseline Alone"
_FINE_TUNING = "fine-tuning"
_HOUR = 3600
_NOTICEABLE_SHARE = 0.01


@dataclass(frozen=True, slots=True, kw_only=True)
class Durations:
    """The seconds of a round, of reading the base model once, and of one evaluation's passes.

    `steps` has the seconds of each participant's steps in a round, and `all_steps` the sum over all
    rounds of the longest among the invited.
    """

    round: RoundTime
    steps: Mapping[str, float]
    all_steps: float
    base: float
    evaluation: float


@dataclass(frozen=True, slots=True)
class Saving:
    change: str
    gpu_hours: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """What the GPUs of all participants cost together.

    Attributes:
        seconds: the parts of the time for which they are rented.
        share: the part of `gpu_hours` that is spent in the steps of the rounds and of fineTune.
        saving: the single change that saves the most, unless that is next to nothing.
    """

    seconds: Mapping[str, float]
    gpu_hours: float
    share: float
    saving: Saving | None


def sum_gpus(spec: TrainingSpec, parties: Iterable[Participant]) -> int:
    return sum(count_all_gpus(spec.trainer_for(party)) for party in parties)


def count_rented(spec: TrainingSpec, needs: Forecast) -> int:
    """The GPUs at once, including the sites', if each participant's tasks take turns on its own."""
    own = {party.name: sum_gpus(spec, [party]) for party in spec.parties}
    in_cluster = 0
    for workloads in needs.moments:
        busy = {one.key.participant for one in workloads if one.key.role.traits.runs_script}
        in_cluster = max(in_cluster, sum(own.get(name, 0) for name in busy))
    return in_cluster + sum(own[party.name] for party in spec.parties if party.site)


def estimate_waiting(spec: TrainingSpec, needs: Forecast, steps: Mapping[str, float]) -> Waiting:
    """The waiting in all rounds, if each participant's `steps` take so many seconds in one."""
    ends = {
        name: TaskEnd(
            name=name,
            seconds=steps[name],
            gpus=sum_gpus(spec, [one]),
            resident=spec.pods == "Resident",
        )
        for name, one in spec.by_name.items()
    }
    found = sum_waiting([[ends[name] for name in names] for names in needs.invited.values()])
    factor = spec.rounds / found.rounds  # A long training is simulated only in part.
    return replace(
        found,
        rounds=spec.rounds,
        seconds=factor * found.seconds,
        waited={name: factor * seconds for name, seconds in found.waited.items()},
        gpu_seconds=factor * found.gpu_seconds,
    )


def estimate_cost(spec: TrainingSpec, needs: Forecast, times: Durations, disk: float) -> Cost:
    """`disk` is in bytes per second. The training must have GPUs."""
    seconds = _time_parts(spec, needs, times)
    gpus = count_rented(spec, needs)
    hours = gpus * sum(seconds.values()) / _HOUR
    in_steps = spec.rounds * sum(
        needs.invited_share.get(name, 0) * sum_gpus(spec, [one]) * times.steps[name]
        for name, one in spec.by_name.items()
    )
    for name, one in spec.by_name.items():
        in_steps += (spec.fine_tune_rounds or 0) * sum_gpus(spec, [one]) * times.steps[name]
    savings = []
    for change, saved in _list_shortcuts(spec, needs, times, disk):
        savings.append(Saving(change, gpus * saved / _HOUR))
    if spec.pods != "Resident":
        savings.append(Saving("set pods: Resident", hours - _price_resident(spec, needs, times)))
    if (each := _count_replicas(spec)) > 1:
        waiting = seconds[_STARTS] + seconds[_BASE] + seconds[_BETWEEN]
        change = f"use one GPU for each participant, whose steps take up to {each} times as long"
        if any(_has_larger_passes_alone(spec, one) for one in spec.parties):
            change += " and need more memory, because a pass then has more records"
        savings.append(Saving(change, (gpus - gpus / each) * waiting / _HOUR))
    return Cost(
        seconds={name: part for name, part in seconds.items() if part},
        gpu_hours=hours,
        share=in_steps / _HOUR / hours,
        saving=choose_saving(savings, hours),
    )


def choose_saving(savings: Iterable[Saving | None], hours: float) -> Saving | None:
    """The largest, unless it is next to nothing beside a bill of so many GPU hours."""
    best = max(filter(None, savings), key=lambda one: one.gpu_hours)
    return best if best.gpu_hours >= _NOTICEABLE_SHARE * hours else None


def _count_replicas(spec: TrainingSpec) -> int:
    """The GPUs of each party, if all have equally many and one could do their work, or else 1."""
    counts = {sum_gpus(spec, [party]) for party in spec.parties}
    if spec.recipe is None or spec.recipe.fsdp or spec.recipe.duration or len(counts) > 1:
        return 1
    return counts.pop()


def _has_larger_passes_alone(spec: TrainingSpec, party: Participant) -> bool:
    setup = gpu_fit.describe_setup(spec, party)
    return replace(setup, gpus=1).rows > setup.rows


def _time_parts(spec: TrainingSpec, needs: Forecast, times: Durations) -> dict[str, float]:
    rnd, evaluations = times.round, _count_awaited_evaluations(spec, needs)
    starts = 1 if spec.pods == "Resident" else spec.rounds + evaluations
    if needs.initializes:
        starts += 1
    between = sum(rnd.idle.values()) - rnd.idle.get(round_time.START_STAGE, 0) - rnd.head_start
    alone = 0.0
    if "Alone" in spec.baselines:
        start = round_time.POD_START_SECONDS + times.base
        alone = start + spec.rounds * rnd.training + times.evaluation
    return {
        _STEPS: times.all_steps,
        _STARTS: starts * round_time.POD_START_SECONDS,
        _BASE: starts * times.base,
        _BETWEEN: spec.rounds * between,
        _CHECKPOINTS: spec.rounds * rnd.checkpoints * rnd.checkpoint,
        _EVALUATIONS: evaluations * times.evaluation,
        _FINE_TUNING: _time_fine_tuning(spec, times),
        _ALONE: alone,
    }


def _time_fine_tuning(spec: TrainingSpec, times: Durations) -> float:
    """The slowest participant's steps, and its evaluations before and after them."""
    if spec.fine_tune_rounds is None:
        return 0
    seconds = spec.fine_tune_rounds * times.round.training + 2 * times.evaluation
    if spec.pods != "Resident" or personalization.needs_own_pods(spec, Role.PERSONALIZE):
        seconds += round_time.POD_START_SECONDS + times.base
    return seconds


def _count_awaited_evaluations(spec: TrainingSpec, needs: Forecast) -> int:
    """A separate evaluator works during the next round, unless that round waits for spec.stop."""
    if spec.evaluator is not None and spec.stop is None:
        return 1
    return needs.evaluations


def _price_resident(spec: TrainingSpec, needs: Forecast, times: Durations) -> float:
    """The GPU hours with resident pods, which hold their GPUs even if they are not invited."""
    resident = spec.replace(pods="Resident")
    sooner = round_time.time_aggregator_start(spec) - round_time.time_aggregator_start(resident)
    seconds = sum(_time_parts(resident, needs, times).values()) - spec.rounds * sooner
    return sum_gpus(spec, spec.parties) * seconds / _HOUR


def _list_shortcuts(
    spec: TrainingSpec, needs: Forecast, times: Durations, disk: float
) -> Iterator[tuple[str, float]]:
    """Changes that keep the number of GPUs and of trained records, and the seconds they save."""
    rnd, seconds = times.round, _time_parts(spec, needs, times)
    yield "remove Alone from evaluation.baselines", seconds[_ALONE]
    if not rnd.head_start:  # It would hide the aggregation.
        best = round_time.choose_aggregator(spec, needs, disk)
        yield f"set {best.describe(spec)}", spec.rounds * best.saved
    restart = rnd.idle.get(round_time.START_STAGE, 0)
    fewer_evaluations = 0.0
    if spec.evaluation is not None:
        after_rounds = _count_awaited_evaluations(spec, needs) - ("Initial" in spec.baselines)
        fewer_evaluations = after_rounds // 2 * (restart + times.evaluation)
        yield f"set evaluation.every: {2 * spec.evaluation.every}", fewer_evaluations
    if spec.rounds > 1:
        saved = spec.rounds // 2 * (restart + seconds[_BETWEEN] / spec.rounds) + fewer_evaluations
        yield (
            "halve rounds and double their epochs, steps or duration, which may cost accuracy",
            saved,
        )
