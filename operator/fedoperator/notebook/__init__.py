"""Federated training from Python, for notebooks: define a training, run it, and load its model.

    from fedoperator import FederatedTraining

    training = FederatedTraining("digits", rounds=10, participants=["north", "south"], ...)
    run = training.run(out="runs/digits")        # on this machine; .submit() for a cluster
    for rnd in run:                              # yields each round when it ends
        print(rnd.number, rnd.metrics)
    model.load_state_dict(run.model().torch())

The module `training` builds a FederatedTraining from Python objects. `run` has the code that
`local` and `cluster` share. `local` runs a training on this machine, in a new process that executes
`child`. `cluster` follows a training on a Kubernetes cluster. `rounds` describes a finished round,
and `model` loads a global model into memory. `plot` draws the metrics of a training, and `html`
makes tables for notebooks.
"""

from typing import TYPE_CHECKING, Any

from fedoperator.common.errors import UsageError as Refused
from fedoperator.notebook.local import LocalRun
from fedoperator.notebook.model import StateDict
from fedoperator.notebook.rounds import Round
from fedoperator.notebook.run import Failed, Run
from fedoperator.notebook.training import FederatedTraining, Invalid

if TYPE_CHECKING:
    from fedoperator.notebook.cluster import ClusterRun as ClusterRun

__all__ = [
    "ClusterRun",
    "Failed",
    "FederatedTraining",
    "Invalid",
    "LocalRun",
    "Refused",
    "Round",
    "Run",
    "StateDict",
]


def __getattr__(name: str) -> Any:
    """Import `ClusterRun` and the Kubernetes client only when a notebook uses `ClusterRun` (PEP
    562)."""
    if name == "ClusterRun":
        from fedoperator.notebook.cluster import ClusterRun

        return ClusterRun
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
