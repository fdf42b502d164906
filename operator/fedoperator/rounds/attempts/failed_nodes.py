"""Remembers the nodes on which tasks have failed, so that later pods prefer other ones.

A scheduler would otherwise send each retry back to a broken node, because that is idle and has the
image. A broken GPU looks like any other crash, so a node is only avoided and never excluded.
"""

from collections.abc import Sequence

from fedoperator.api.round import Rounds
from fedoperator.api.status import MAX_FAILED_NODES, TrainingStatus
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import NODE_PRESSURE, POD_REJECTED, Failure, WorkloadStatus

_CAUSED_BY_NODE = (POD_REJECTED, NODE_PRESSURE, "NodeLost", "InitContainerFailed")
_CAUSED_ELSEWHERE = ("PeersLost", "Terminated")


def update_status(context: Context, status: TrainingStatus, stored: Rounds) -> TrainingStatus:
    """Add the nodes of the failures that the `stored` rounds have not recorded yet."""
    nodes = status.failed_nodes or []
    for number, rnd in sorted(stored.items()):
        for role, task in rnd.status.tasks():
            if task.is_live and (job := context.find_job(role, number, task)):
                nodes = add_suspect(nodes, job)
    return status.replace(failed_nodes=nodes or None)


def add_suspect(nodes: Sequence[str], job: WorkloadStatus) -> list[str]:
    """`nodes` with the Job's node at the end, if that may have made the Job fail."""
    problem = job.problem
    if problem is None or not problem.node:
        return list(nodes)
    has_crashed = job.failure is Failure.COUNTED and problem.reason not in _CAUSED_ELSEWHERE
    if not has_crashed and problem.reason not in _CAUSED_BY_NODE:
        return list(nodes)
    others = [node for node in nodes if node != problem.node]
    return [*others, problem.node][-MAX_FAILED_NODES:]
