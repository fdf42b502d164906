"""Blocks a training whose rounds cannot be decided, and stops its pods if it is suspended.

The cause may be the spec or `decide` itself, so this uses neither, apart from spec.suspend.
"""

import logging
from datetime import datetime

from fedoperator.api.round import round_name
from fedoperator.api.status import TrainingStatus
from fedoperator.controller.commit import Committer
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources import job_status
from fedoperator.resources.labels import is_user_copy
from fedoperator.resources.metadata import Object, is_owned
from fedoperator.rounds.jobs import task_transitions
from fedoperator.rounds.observed import Problem
from fedoperator.rounds.status import conditions, events

log = logging.getLogger(__name__)


async def halt_training(
    cluster: AsyncKubeClient, committer: Committer, stored: Object, problem: Problem, now: datetime
) -> TrainingStatus:
    """Return the new status. Raises ClusterError, but no rejected write keeps the pods running."""
    meta, suspend = stored["metadata"], bool(stored["spec"].get("suspend"))
    old = TrainingStatus.model_validate(stored.get("status") or {})
    status = conditions.set_halted(old, meta["generation"], problem, now, suspend=suspend)
    if suspend:
        try:
            await _suspend_rounds(cluster, committer, meta, old.round, now)
        except (errors.RequestRejected, ValueError) as error:
            extra = {"training": meta["name"], "error": str(error)}
            log.warning("failed to record the suspension in the rounds", extra=extra)
        listed = await cluster.list_jobs(meta["namespace"], meta["name"])
        owned = (job for job in listed if is_owned(job, meta["uid"]) and not is_user_copy(job))
        jobs = (job_status.read_job(job) for job in owned if not job_status.is_finished(job))
        await committer.stop_jobs(stored, [job for job in jobs if job is not None])
    await committer.write_status(stored, status)
    await committer.post_events_about(meta, events.list_phase_events(old, status))
    return status


async def _suspend_rounds(
    cluster: AsyncKubeClient, committer: Committer, meta: Object, current: int, now: datetime
) -> None:
    """Mark the tasks before their Jobs go, so that they are neither late nor failed afterwards."""
    namespace = meta["namespace"]
    for number in range(max(0, current - 1), current + 2):
        rnd = await cluster.get_round(namespace, round_name(meta["name"], number), meta["uid"])
        if rnd is not None:
            suspended = task_transitions.suspend_round(rnd, now)
            if suspended.status.to_dict() != rnd.status.to_dict():
                await committer.update_round(namespace, suspended)
