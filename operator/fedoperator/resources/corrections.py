"""Finds the Jobs that were made before somebody corrected a fact about the cluster.

The pods' user and groups may change until the task `prepare` has succeeded, and the addresses of
the task `fetch` until that has. Both come from the spec or the chart. Their Jobs carry a digest of
them, because a webhook may change the pod template itself.
"""

import hashlib
import json
from collections.abc import Iterable
from dataclasses import replace

from fedoperator.api.pod_defaults import PodDefaults
from fedoperator.api.training import Training
from fedoperator.resources import pod_settings
from fedoperator.rounds.observed import WorkloadStatus
from fedtrain.contract import Role


def hash_settings(training: Training, role: Role, defaults: PodDefaults) -> str:
    """A digest of the correctable settings that this role is the first to use, or "" for none."""
    settings: object
    if role is Role.PREPARE:
        settings = pod_settings.resolve_settings(training, defaults).spec["securityContext"]
        if training.spec.exchange.is_served and training.spec.output is not None:
            settings = [settings, training.spec.output.claim_name]  # it may wait for that zone
    elif role is Role.FETCH:
        settings = [one.to_dict() for one in pod_settings.resolve_fetch_egress(training, defaults)]
        if not settings and training.spec.network.policy != "None":
            # The digest of an empty list may select a stored policy with an IPv6 `except`.
            settings = "internet"
    else:
        return ""
    return hashlib.sha256(json.dumps(settings, sort_keys=True).encode()).hexdigest()[:10]


def mark_superseded(
    training: Training, jobs: Iterable[WorkloadStatus], defaults: PodDefaults
) -> tuple[WorkloadStatus, ...]:
    """The same Jobs, with a mark on those that a new attempt must replace."""
    return tuple(
        replace(job, superseded=True) if _is_superseded(training, job, defaults) else job
        for job in jobs
    )


def _is_superseded(training: Training, job: WorkloadStatus, defaults: PodDefaults) -> bool:
    # Even a finished `prepare` is repeated, as it has not shown that the new user can write.
    prepares = job.key.role is Role.PREPARE and not training.status.has_prepared
    fetches = job.key.role is Role.FETCH and not job.finished
    if not (prepares or fetches):
        return False
    if not job.settings_hash:
        # Without a digest, a change cannot be seen, but nothing is lost if its pod was refused.
        return job.problem is not None and job.problem.reason == "FailedCreate"
    return job.settings_hash != hash_settings(training, job.key.role, defaults)
