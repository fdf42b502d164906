"""Plays a training at random, and writes the simulated cluster to a file after each event.

`python random_states.py SEED FILE` uses whichever operator and simulator are on PYTHONPATH, so that
a release can write the states that `read_states` opens with this version.
"""

import dataclasses
import pickle
import random
import sys
from collections.abc import Iterator
from pathlib import Path

from pydantic import BaseModel

from fedoperator.api.pod_defaults import BUILT_IN
from fedoperator.rounds.jobs import admission
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import SimulatedCluster, a_training, sealed

SERVED = {"exchange": {"size": "1Gi", "access": "Served"}}
AFTERWARDS = {
    "evaluation": {"baselines": ["Initial", "Alone"]},
    "personalization": {"fineTune": {}},
}
VARIANTS = [
    AFTERWARDS,
    SERVED | AFTERWARDS,
    SERVED | {"pods": "Resident"},
    sealed(3) | {"quorum": {"minimum": 3, "deadline": "10m"}},
    {"selection": {"fraction": 0.6}},
]


def play(seed: int) -> Iterator[SimulatedCluster]:
    chance = random.Random(seed)
    spec = {"rounds": 2, "quorum": {"minimum": 2, "deadline": "10m"}}
    training = a_training(**spec | VARIANTS[seed % len(VARIANTS)])
    training = admission.pin_defaults(training, BUILT_IN)
    cluster = (ResidentCluster if training.spec.has_hub else SimulatedCluster)(training=training)
    while not cluster.settle().training.status.terminal:
        yield cluster
        _let_something_happen(cluster, chance)


def _let_something_happen(cluster: SimulatedCluster, chance: random.Random) -> None:
    tasks, luck = cluster.active_tasks(), chance.random()
    hub = getattr(cluster, "hub", None)
    if cluster.training.spec.suspend or luck < 0.03:
        cluster.edit_spec(suspend=not cluster.training.spec.suspend)
    elif not tasks or luck < 0.2:
        cluster.advance_time(minutes=chance.choice([1, 4, 9]))
    elif hub is not None and luck < 0.24:
        del cluster.jobs[hub]
    elif (key := chance.choice(tasks)).role is Role.PREPARE or luck > 0.6:
        cluster.succeed(key)
    elif luck < 0.32:
        cluster.fail(key, Failure.FREE, "Disrupted")
    elif luck < 0.4 and key in cluster.jobs:
        cluster.fail_to_start(key, "Unschedulable")
    else:
        cluster.mark_ready(key)


def rebuild(kind, values):
    """An object from the fields that another version has written."""
    if issubclass(kind, BaseModel):
        return kind.model_validate(values)
    return kind(**{name: values[name] for name in kind.__dataclass_fields__ if name in values})


class _Writer(pickle.Pickler):
    def reducer_override(self, one):
        if isinstance(one, BaseModel):  # as the API server stores it
            values = one.model_dump(mode="json", by_alias=True, exclude_unset=True)
        elif dataclasses.is_dataclass(one) and not isinstance(one, type):
            values = {name: getattr(one, name) for name in one.__dataclass_fields__}
            values.pop("_decided", None)
            values.pop("last_plan", None)
        else:
            return NotImplemented
        return rebuild, (type(one), values)


class _Reader(pickle.Unpickler):
    def find_class(self, module, name):
        return rebuild if module == "__main__" else super().find_class(module, name)


def read_states(path: Path) -> Iterator[SimulatedCluster]:
    with path.open("rb") as file:
        while file.peek(1):
            yield _Reader(file).load()


if __name__ == "__main__":
    with open(sys.argv[2], "wb") as output:
        for state in play(int(sys.argv[1])):
            _Writer(output).dump(state)
