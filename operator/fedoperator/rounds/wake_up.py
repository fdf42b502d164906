"""Finds the next moment at which a training must be reconciled even if nothing changes."""

from datetime import datetime

from fedoperator.api.round import Rounds
from fedoperator.rounds.context import Context
from fedoperator.rounds.jobs import idle_pods, resident_pods
from fedoperator.rounds.model import initial_model, lost_model
from fedoperator.rounds.observed import STARTUP_GRACE, WorkloadState
from fedoperator.rounds.participants import crash_loops, deadline
from fedoperator.rounds.privacy import readiness
from fedtrain.contract import Role


def find_next(context: Context, rounds: Rounds, reports_since: datetime | None) -> datetime | None:
    """When the next deadline or back-off ends, so that `decide` must run without a watch event."""
    spec, now = context.spec, context.now
    moments = [resident_pods.reconnect_deadline(context.resident_jobs.values(), reports_since)]
    moments.append(idle_pods.find_stop_time(context))
    if not spec.suspend and readiness.find_blocker(context):
        moments.append(now + readiness.POLL_INTERVAL)
    for number, rnd in rounds.items():
        status = rnd.status
        if not spec.suspend:
            moments += [status.not_before, *crash_loops.list_moments(context, status)]
        moments += lost_model.list_moments(context.training, rnd)
        for role, task in status.tasks():
            job = context.find_job(role, number, task)
            if not spec.suspend:
                if task.state == "Retrying" or (role is Role.OUTPUT and task.is_live):
                    moments.append(task.not_before)
                moments += deadline.list_moments(context, rnd, role, task)
                if role is Role.INIT:
                    moments.append(initial_model.turn_ends_at(context, task))
            # A pod that was ready and is not ready any more may be unable to terminate.
            is_pending = job is not None and job.state is WorkloadState.PENDING
            if task.state == "Invited" or (task.state == "Running" and is_pending):
                moments += [job.created_at + STARTUP_GRACE if job else None, now + STARTUP_GRACE]
    return min((moment for moment in moments if moment is not None and moment > now), default=None)
