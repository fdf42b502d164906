"""Estimates how long the GPUs wait in a round, and from that the share of time that they compute.

A stage takes as long as its CPU work or its disk, whichever is slower, because the disk writes one
piece while the next is computed. The CPU times are those of `python -m benchmarks.large_round` on a
Xeon at 2 GHz. A participant reads from the page cache.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass

from fedoperator.api.field_types import parse_quantity
from fedoperator.api.trainer import processes_per_node
from fedoperator.api.training import TrainingSpec
from fedoperator.forecast import transfers
from fedoperator.forecast.estimate import Forecast
from fedoperator.forecast.file_sizes import ModelSize
from fedoperator.forecast.site_costs import SiteCosts
from fedoperator.rounds.jobs.resident_pods import is_dispatched
from fedoperator.rounds.observed import AttemptKey
from fedtrain.contract import (
    DEFAULT_RANK,
    HEAD_START_SHARE,
    PATCH_THREADS,
    Role,
    choose_checkpoint_interval,
)

USUAL_DISK = 1e9
"""Bytes per second, if the user names no speed."""
GOAL = 0.95
POD_START_SECONDS = 60.0
"""An allowance for scheduling a pod, importing the libraries and setting up the model."""
START_STAGE = "start the pods"

_SAVING, _LOADING, _ENCODING, _PATCHING = 2.5e-9, 1.7e-9, 5.1e-9, 4.0e-9
"""CPU seconds for each byte of a checkpoint, and for each byte of the model."""
_AGGREGATOR_READING, _AGGREGATOR_WRITING = 1.2e-9, 4.2e-9
"""CPU seconds for each byte, which include checking, hashing and the arithmetic."""
_FACTORIZING, _BLOCKED_RANKS = 0.5e-9, 128
"""CPU seconds of Product's `sum_products` on the layers of Llama 8B, for each byte of the updates
and each of their ranks together. Beyond so many ranks, the time for a byte hardly grows."""
_SERIAL_SHARE = 0.2
"""The part of an aggregation that more cores in a pod do not shorten, as in Amdahl's law. With
DiLoCo and four `Int4` updates of 200 million weights, a second core was 1.67 times as fast."""
_MOST_CORES = 4
"""A pod's further cores count for nothing, because two cores tell too little about so many."""
_MOST_SHARDS = 64
_AGGREGATOR_START_SECONDS = 15.0
"""An allowance for scheduling the aggregator's pods, which import no large library."""
_LONGEST_MINUTES = 24 * 60


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundTime:
    """The seconds of a round at the slowest participant.

    Attributes:
        idle: the seconds of each stage between two rounds' steps, in their order.
        head_start: the seconds of `training` that pass during those stages.
        checkpoint, checkpoints: the seconds of one checkpoint, and their number in a round.
        interval: the seconds of training between two checkpoints.
        needed: the shortest training in a round with which `share` reaches GOAL, if any does.
    """

    training: float
    idle: Mapping[str, float]
    head_start: float
    checkpoint: float
    checkpoints: int
    interval: float
    share: float
    needed: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Aggregator:
    """`shards` pods with `cores` each, and the seconds that they would save in each round."""

    cores: int
    shards: int
    saved: float

    def describe(self, spec: TrainingSpec) -> str:
        """The fields to set in `spec`."""
        is_split = max(self.shards, spec.aggregation.shards) > 1
        split = f" and aggregation.shards: {self.shards}" if is_split else ""
        return f"aggregation.resources.requests.cpu: {self.cores}{split}"


def estimate_round(
    spec: TrainingSpec,
    needs: Forecast,
    model: ModelSize,
    site: SiteCosts,
    *,
    training: float,
    disk: float,
    line: transfers.LineForecast | None,
) -> RoundTime:
    """`training` is in seconds, and `disk` in bytes per second. Without a `line`, transfers take
    no time."""
    assert needs.model_bytes is not None
    assert needs.update_bytes is not None
    ranks, whole = _count_ranks(spec), needs.model_bytes
    encoded = needs.update_bytes + transfers.estimate_remainders(spec, model).participant // 2
    is_patched = needs.patch_bytes and spec.has_sites
    is_resident = spec.pods == "Resident"
    exchange = {
        "upload": 8 * line.current.up / line.bits_per_second if line else 0,
        "start the aggregator": time_aggregator_start(spec),
        "aggregate": time_aggregation(spec, needs, disk),
        "download": 8 * line.current.down / line.bits_per_second if line else 0,
        "patch": max(_PATCHING * whole / PATCH_THREADS, whole / disk) if is_patched else 0,
    }
    stages = {
        "save the optimizer": _time_saving(site.optimizer, ranks, disk),
        "encode": max(_ENCODING * whole / ranks, encoded / disk),
        **exchange,
        START_STAGE: 0 if is_resident else time_start(site.base, disk),
        "load": _LOADING * (whole + (0 if is_resident else site.optimizer)) / ranks,
    }
    idle, checkpoint = sum(stages.values()), time_checkpoint(spec, site, disk)
    has_local_noise = spec.budget is not None and not spec.shares_noise
    interval = choose_checkpoint_interval(checkpoint, has_local_noise=has_local_noise)
    # The other stages are the work of the training process itself, which cannot take steps then.
    usable = sum(exchange.values()) if spec.recipe and spec.recipe.head_start else 0.0
    head_start = _time_head_start(training, usable)
    lengths = (60.0 * minutes for minutes in range(1, _LONGEST_MINUTES + 1))
    enough = (t for t in lengths if _compute_share(t, idle, usable, checkpoint, interval) >= GOAL)
    return RoundTime(
        training=training,
        idle={name: seconds for name, seconds in stages.items() if seconds},
        head_start=head_start,
        checkpoint=checkpoint,
        checkpoints=_count_checkpoints(training - head_start, checkpoint, interval),
        interval=interval,
        share=_compute_share(training, idle, usable, checkpoint, interval),
        needed=next(enough, None),
    )


def time_start(base: int | None, disk: float) -> float:
    """The seconds until a new pod trains, if it must read the `base` bytes of its base model."""
    return POD_START_SECONDS + (base or 0) / disk


def time_checkpoint(spec: TrainingSpec, site: SiteCosts, disk: float) -> float:
    return _time_saving(site.checkpoint, _count_ranks(spec), disk)


def time_aggregation(spec: TrainingSpec, needs: Forecast, disk: float) -> float:
    """The seconds of an aggregation, once its pods have started."""
    return _time_pods(spec, needs, disk, _count_pod_cores(spec), spec.aggregation.shards)


def count_aggregator_cores(spec: TrainingSpec) -> float:
    """The cores that count, of all aggregator pods."""
    return _count_pod_cores(spec) * spec.aggregation.shards


def choose_aggregator(spec: TrainingSpec, needs: Forecast, disk: float) -> Aggregator:
    """The fastest aggregator with the fewest pods and cores, counting the start of new pods."""
    now = time_aggregator_start(spec) + time_aggregation(spec, needs, disk)
    choices = []
    for shards in range(1, 2 if spec.key_holders else _MOST_SHARDS + 1):
        sharded = spec.aggregation.model_copy(update={"shards": shards})
        start = time_aggregator_start(spec.model_copy(update={"aggregation": sharded}))
        for cores in range(1, _MOST_CORES + 1):
            seconds = start + _time_pods(spec, needs, disk, cores, shards)
            choices.append(Aggregator(cores=cores, shards=shards, saved=now - seconds))
    return max(choices, key=lambda one: one.saved)


def _count_pod_cores(spec: TrainingSpec) -> float:
    """A pod without a limit has its request, and at least one core."""
    given = spec.aggregation.resources
    limit = (given.limits or {}).get("cpu") if given else None
    request = (given.requests or {}).get("cpu", 0) if given else 0
    each = max(float(parse_quantity(request)), 1.0)
    if limit is not None:
        each = float(parse_quantity(limit))
    return min(max(each, 0.1), _MOST_CORES)


def _time_pods(
    spec: TrainingSpec, needs: Forecast, disk: float, cores: float, shards: int
) -> float:
    """Shards divide all the work, but the `cores` of each only its parallel part."""
    factor = _SERIAL_SHARE / min(cores, 1) + (1 - _SERIAL_SHARE) / cores
    return max(factor * _sum_aggregation_cpu(spec, needs) / shards, _count_aggregated(needs) / disk)


def time_aggregator_start(spec: TrainingSpec) -> float:
    key = AttemptKey(role=Role.AGGREGATE, round=1, participant="", attempt=1)
    return 0 if is_dispatched(spec, key) else _AGGREGATOR_START_SECONDS


def _sum_aggregation_cpu(spec: TrainingSpec, needs: Forecast) -> float:
    assert needs.moved is not None
    read, written = needs.moved.read[Role.AGGREGATE], needs.moved.written[Role.AGGREGATE]
    seconds = _AGGREGATOR_READING * read + _AGGREGATOR_WRITING * written
    if spec.adapters is not None and spec.adapters.aggregation == "Product":
        assert needs.model_bytes is not None
        updates = sum(needs.invited_share.values())
        stacked = min(updates * (spec.adapters.rank or DEFAULT_RANK), _BLOCKED_RANKS)
        seconds += _FACTORIZING * stacked * updates * needs.model_bytes
    return seconds


def _count_aggregated(needs: Forecast) -> int:
    assert needs.moved is not None
    return needs.moved.read[Role.AGGREGATE] + needs.moved.written[Role.AGGREGATE]


def _count_ranks(spec: TrainingSpec) -> int:
    """The processes that share the work. Unless the model is sharded, rank 0 does all of it."""
    if spec.recipe is None or not spec.recipe.fsdp:
        return 1
    trainers = map(spec.trainer_for, spec.participants)
    return min((trainer.nodes or 1) * processes_per_node(trainer) for trainer in trainers)


def _time_saving(size: int, ranks: int, disk: float) -> float:
    return max(_SAVING * size / ranks, size / disk)


def _count_checkpoints(training: float, checkpoint: float, interval: float) -> int:
    """None is saved after the last step."""
    return math.ceil(training / interval) - 1 if checkpoint else 0


def _time_head_start(training: float, usable: float) -> float:
    return min(usable, HEAD_START_SHARE * training)


def _compute_share(
    training: float, idle: float, usable: float, checkpoint: float, interval: float
) -> float:
    """A head start may fill the `usable` seconds of `idle`, and saves no checkpoints."""
    rest = training - _time_head_start(training, usable)
    return training / (rest + idle + checkpoint * _count_checkpoints(rest, checkpoint, interval))
