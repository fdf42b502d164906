"""Frees the disks of a training's pods on a node that has stopped answering.

Kubernetes detaches no disk while a pod that had it still exists, and only the pod's own kubelet
would confirm that it has ended. Detaching the disk also shuts out the old writer.
"""

import logging
from collections.abc import Collection
from datetime import datetime

from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources import claims, job_status
from fedoperator.resources.labels import TRAINING_LABEL
from fedoperator.resources.metadata import Object, get_label
from fedoperator.rounds.observed import Problem

log = logging.getLogger(__name__)


async def free_disks(
    cluster: AsyncKubeClient, waiting: Object, disks: Collection[str], now: datetime
) -> Problem | None:
    """Remove the training's overdue pods that keep the claims `disks` from the pod `waiting`.
    Return what a person must do about one that we may not remove."""
    namespace = waiting["metadata"]["namespace"]
    selector = f"{TRAINING_LABEL}={get_label(waiting, TRAINING_LABEL)}"
    problem = None
    for pod in await cluster.list_objects("Pod", namespace, selector):
        meta = pod["metadata"]
        if not _is_stuck(pod, now) or set(disks).isdisjoint(claims.list_mounted(pod["spec"])):
            continue
        if pod["spec"].get("nodeName") == waiting["spec"]["nodeName"]:
            continue
        if not _has_lost_its_node(pod):
            problem = _explain(pod)
            continue
        try:
            await cluster.delete("Pod", namespace, meta["name"], meta["uid"], at_once=True)
        except errors.RequestRejected as error:
            log.warning("failed to remove pod", extra={"object": meta["name"], "error": str(error)})
            problem = _explain(pod)
    return problem


def _is_stuck(pod: Object, now: datetime) -> bool:
    """A pod that has been deleted without grace only waits for its finalizer, and holds nothing."""
    lost_at = job_status.next_pod_lost_at([pod])
    has_grace = pod["metadata"].get("deletionGracePeriodSeconds") != 0
    return lost_at is not None and lost_at <= now and has_grace


def _has_lost_its_node(pod: Object) -> bool:
    """Any other overdue pod may still be writing, on a node that is merely slow."""
    conditions = (pod.get("status") or {}).get("conditions") or ()
    return any(one.get("reason") == "DeletionByTaintManager" for one in conditions)


def _explain(pod: Object) -> Problem:
    name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
    message = (
        f"pod {name} should have ended, and keeps a disk on node {pod['spec'].get('nodeName')}; "
        f"if that node is down, run `kubectl delete pod {name} -n {namespace} --force`"
    )
    return Problem(reason="DiskHeld", message=message)
