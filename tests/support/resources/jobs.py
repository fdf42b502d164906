"""Renders the Jobs of a simulated training."""

from fedoperator.resources import jobs
from fedoperator.rounds.workloads import Workload
from fedtrain.contract import Role


def workloads_of(cluster) -> dict[Role, Workload]:
    """The first workload of each role in a training that runs to its end."""
    found: dict[Role, Workload] = {}
    for workload in cluster.run_to_end().workloads.values():
        found.setdefault(workload.key.role, workload)
    return found


def rendered(workload: Workload) -> dict:
    return jobs.build_job(workload, "controller")
