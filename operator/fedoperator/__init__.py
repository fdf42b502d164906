"""The fedtrain operator, command line and site agent.

`api` defines the custom resources, `rounds` decides what a training does next, and `resources`
builds and reads the Kubernetes objects involved. These three are pure: they use no clock, network,
logging or file system. `controller` carries out the decisions on a cluster, and `local` on a single
machine. The import contracts in pyproject.toml list all layers.

    from fedoperator import FederatedTraining      # defined in fedoperator.notebook
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from fedoperator.notebook import FederatedTraining as FederatedTraining

__all__ = ["FederatedTraining"]


def __getattr__(name: str) -> Any:
    """Import `fedoperator.notebook` lazily (PEP 562), because the operator does not need it."""
    if name == "FederatedTraining":
        from fedoperator import notebook

        return notebook.FederatedTraining
    raise AttributeError(f"module 'fedoperator' has no attribute {name!r}")
