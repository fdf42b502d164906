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
from fedtrain.contract import AGGREGATOR_THREADS, PATCH_THREADS, Role, choose_checkpoint_interval

USUAL_DISK = 1e9
"""Bytes per second, if the user names no speed."""
GOAL = 0.95

_SAVING, _LOADING, _ENCODING, _PATCHING = 2.5e-9, 1.7e-9, 5.1e-9, 4.0e-9
"""CPU seconds for each byte of a checkpoint, and for each byte of the model."""
_AGGREGATOR_READING, _AGGREGATOR_WRITING = 1.2e-9, 4.2e-9
"""CPU seconds for each byte, which include checking, hashing and the arithmetic."""
_POD_START_SECONDS = 60.0
"""An allowance for scheduling a pod, importing the libraries and loading the base model."""
_LONGEST_MINUTES = 24 * 60


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundTime:
    """The seconds of a round at the slowest participant.

    Attributes:
        idle: the seconds of each stage between two rounds' steps, in their order.
        checkpoint, checkpoints: the seconds of one checkpoint, and their number in a round.
        needed: the shortest training in a round with which `share` reaches GOAL, if any does.
    """

    training: float
    idle: Mapping[str, float]
    checkpoint: float
    checkpoints: int
    share: float
    needed: float | None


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
    is_patched = needs.patch_bytes and any(one.site for one in spec.participants)
    is_resident = spec.pods == "Resident"
    stages = {
        "save the optimizer": _time_saving(site.optimizer, ranks, disk),
        "encode": max(_ENCODING * whole / ranks, encoded / disk),
        "upload": 8 * line.current.up / line.bits_per_second if line else 0,
        "aggregate": time_aggregation(spec, needs, disk),
        "download": 8 * line.current.down / line.bits_per_second if line else 0,
        "patch": max(_PATCHING * whole / PATCH_THREADS, whole / disk) if is_patched else 0,
        "start the pods": 0 if is_resident else _POD_START_SECONDS,
        "load": _LOADING * (whole + (0 if is_resident else site.optimizer)) / ranks,
    }
    idle, checkpoint = sum(stages.values()), time_checkpoint(spec, site, disk)
    lengths = (60.0 * minutes for minutes in range(1, _LONGEST_MINUTES + 1))
    return RoundTime(
        training=training,
        idle={name: seconds for name, seconds in stages.items() if seconds},
        checkpoint=checkpoint,
        checkpoints=_count_checkpoints(training, checkpoint),
        share=_compute_share(training, idle, checkpoint),
        needed=next((t for t in lengths if _compute_share(t, idle, checkpoint) >= GOAL), None),
    )


def time_checkpoint(spec: TrainingSpec, site: SiteCosts, disk: float) -> float:
    return _time_saving(site.checkpoint, _count_ranks(spec), disk)


def time_aggregation(spec: TrainingSpec, needs: Forecast, disk: float) -> float:
    computing = _sum_aggregation_cpu(needs) / count_aggregator_cores(spec)
    return max(computing, _count_aggregated(needs) / disk)


def count_aggregator_cores(spec: TrainingSpec) -> float:
    """The cores of all aggregator pods. One without a limit has its request, and at least one."""
    given = spec.aggregation.resources
    limit = (given.limits or {}).get("cpu") if given else None
    request = (given.requests or {}).get("cpu", 0) if given else 0
    each = max(float(parse_quantity(request)), 1.0)
    if limit is not None:
        each = float(parse_quantity(limit))
    return min(max(each, 0.1), AGGREGATOR_THREADS) * spec.aggregation.shards


def count_useful_cores(needs: Forecast, disk: float) -> int:
    """The cores with which the aggregator is as fast as its volume."""
    return math.ceil(_sum_aggregation_cpu(needs) * disk / _count_aggregated(needs))


def _sum_aggregation_cpu(needs: Forecast) -> float:
    assert needs.moved is not None
    read, written = needs.moved.read[Role.AGGREGATE], needs.moved.written[Role.AGGREGATE]
    return _AGGREGATOR_READING * read + _AGGREGATOR_WRITING * written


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


def _count_checkpoints(training: float, checkpoint: float) -> int:
    """None is saved after the last step."""
    return math.ceil(training / choose_checkpoint_interval(checkpoint)) - 1 if checkpoint else 0


def _compute_share(training: float, idle: float, checkpoint: float) -> float:
    return training / (training + idle + checkpoint * _count_checkpoints(training, checkpoint))
