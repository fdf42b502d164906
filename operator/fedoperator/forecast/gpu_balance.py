"""Finds the numbers of GPUs with which unequal participants would finish a round together.

A participant's speed is taken to be proportional to its GPUs. Their number does not change what a
recipe trains, because recipe.batchSize counts the records of all of them.
"""

import math
from collections.abc import Callable, Iterator, Mapping

from fedoperator.api import accelerators
from fedoperator.api.participant import Participant
from fedoperator.api.trainer import TrainerOverride, count_gpus, processes_per_node
from fedoperator.api.training import TrainingSpec
from fedoperator.forecast.gpu_bill import sum_gpus

_GPUS_PER_NODE = 8
"""What a node has at most, as a rule."""
_TOLERANCE = 1.02
"""A participant may take this much longer than the target, so that a few records cost no GPU."""


def choose_fewer(
    spec: TrainingSpec, seconds: Mapping[str, float], fits: Callable[[Participant, int], bool]
) -> dict[str, int]:
    """The fewest GPUs that keep up with the slowest, for the participants that have more.

    seconds: the time of each one's steps. fits: whether so many GPUs have enough memory.
    """
    counts, target = {}, max(seconds.values()) * _TOLERANCE
    for one in _list_resizable(spec):
        now, per_node = sum_gpus(spec, [one]), count_gpus(spec.trainer_for(one))
        for count in range(math.ceil(now * seconds[one.name] / target), now):
            has_equal_pods = count < per_node or count % per_node == 0
            if has_equal_pods and fits(one, count):
                counts[one.name] = count
                break
    return counts


def choose_more(spec: TrainingSpec, seconds: Mapping[str, float], most: int) -> dict[str, int]:
    """The GPUs that bring the slow participants closest to the fastest, on a single node and with
    at most `most` for each. Nobody gets GPUs with which it would only wait for another."""
    now = {one.name: sum_gpus(spec, [one]) for one in _list_resizable(spec)}
    most, shortest = min(most, _GPUS_PER_NODE), dict(seconds)
    for name, count in now.items():
        shortest[name] *= count / max(count, most)
    target = max(min(seconds.values()), *shortest.values()) * _TOLERANCE
    needed = {name: math.ceil(count * seconds[name] / target) for name, count in now.items()}
    return {name: count for name, count in needed.items() if count > now[name]}


def resize(spec: TrainingSpec, counts: Mapping[str, int]) -> TrainingSpec:
    """The spec in which these participants have so many GPUs in all."""
    participants = []
    for one in spec.participants:
        participants.append(_resize_one(spec, one, counts[one.name]) if one.name in counts else one)
    return spec.replace(participants=participants)


def _resize_one(spec: TrainingSpec, one: Participant, count: int) -> Participant:
    trainer = spec.trainer_for(one)
    resource = accelerators.find_whole_gpu(trainer.limits)
    assert resource is not None
    assert trainer.resources is not None
    per_node = count if count > sum_gpus(spec, [one]) else min(count, count_gpus(trainer))
    resources = trainer.resources.replace(limits={**trainer.limits, resource: per_node})
    own = (one.trainer or TrainerOverride()).replace(
        nodes=count // per_node, processes_per_node=per_node, resources=resources
    )
    return one.replace(trainer=own)


def _list_resizable(spec: TrainingSpec) -> Iterator[Participant]:
    """The participants with one whole GPU for each rank."""
    for one in spec.participants:
        trainer = spec.trainer_for(one)
        has_whole_gpus = accelerators.find_whole_gpu(trainer.limits) is not None
        if has_whole_gpus and processes_per_node(trainer) == count_gpus(trainer):
            yield one
