"""A simulated training whose best round is not the last, and lacks a score of south."""

from collections.abc import Sequence
from typing import Any

from fedtrain.contract import Role
from tests.support.rounds.simulator import SimulatedCluster, a_training

ACCURACY = (0.95, 0.6, 0.9, 0.5)
"""By round. The initial model is better than all the others."""

SPEC = {
    "rounds": 3,
    "result": "Best",
    "keep": {"best": 1, "metric": "accuracy"},
    "evaluation": {"baselines": ["Initial"]},
}


def start_flawed(accuracy: Sequence[float] = ACCURACY, **changes: Any) -> SimulatedCluster:
    class Cluster(SimulatedCluster):
        def _own_result(self, identity):
            if identity.role is not Role.EVALUATE:
                return super()._own_result(identity)
            if (identity.participant, identity.round) == ("south", 2):
                return {"metrics": {}, "samples": 8}
            return {"metrics": {"accuracy": accuracy[identity.round]}, "samples": 8}

    return Cluster(training=a_training(2, **SPEC | changes))


def finish_flawed(accuracy: Sequence[float] = ACCURACY, **changes: Any) -> SimulatedCluster:
    return start_flawed(accuracy, **changes).run_to_end()
