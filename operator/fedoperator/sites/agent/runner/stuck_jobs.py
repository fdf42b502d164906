"""Tells the owner which setting helps a Job that cannot start, and notices when it has changed."""

import hashlib
import json
from dataclasses import replace

from fedoperator.api.consent_settings import SiteTrainer
from fedoperator.common.formatting import truncate
from fedoperator.resources.job_status import UNSCHEDULED
from fedoperator.resources.metadata import Object
from fedoperator.resources.pod_events import CLAIM_NOT_CREATED
from fedoperator.rounds.observed import VOLUME_CONFLICT, WorkloadState, WorkloadStatus
from fedoperator.sites.agent.chart_settings import ChartSettings

_ANNOTATION = "fedtrain.dev/site-settings"
_TRIAL = "trial"
_PULL_FAILED = "ImagePullFailed"
_REASONS = {_PULL_FAILED, "FailedCreate", CLAIM_NOT_CREATED, VOLUME_CONFLICT, *UNSCHEDULED}

REMEDY = (
    "a site's owner sets imageRepository, resources and schedulerName in the consent's "
    "spec.give.trainer, and what all pods need in the chart's trainingPods"
)


def is_stuck(workload: WorkloadStatus) -> bool:
    """Whether a pod was refused, or lacks its image or a node, so that the task has not begun."""
    problem = workload.problem if workload.state is WorkloadState.PENDING else None
    return problem is not None and problem.reason in _REASONS


def add_remedy(workload: WorkloadStatus, job: Object) -> WorkloadStatus:
    """Name the owner's settings, because the owner cannot edit the training."""
    problem = workload.problem
    if problem is None or not is_stuck(workload):
        return workload
    message = f"{truncate(problem.message, 1700)}; {REMEDY}"
    if problem.reason == _PULL_FAILED:
        image = job["spec"]["template"]["spec"]["containers"][0]["image"]
        message = (
            f"image {image!r} cannot be pulled; name your copy in the consent's "
            "spec.give.trainer.imageRepository, or a Secret in its imagePullSecrets, and run "
            f"`fedtrain allowlist -n {job['metadata']['namespace']}`. The chart's "
            "trainingPods.recipesImage counts as a copy only if it ends in the same digest"
        )
    return replace(workload, problem=replace(problem, message=message))


def record_settings(job: Object, own: SiteTrainer, chart: ChartSettings, *, is_trial: bool) -> None:
    job["metadata"]["annotations"][_ANNOTATION] = _TRIAL if is_trial else _hash(own, chart)


def is_outdated(job: Object, own: SiteTrainer, chart: ChartSettings) -> bool:
    """Whether the Job was built from other settings. A trial has settings of its own."""
    return job["metadata"]["annotations"].get(_ANNOTATION) not in (_TRIAL, _hash(own, chart))


def _hash(own: SiteTrainer, chart: ChartSettings) -> str:
    settings = [own.to_dict(), chart.defaults.to_dict(), chart.security.to_dict()]
    return hashlib.sha256(json.dumps(settings, sort_keys=True).encode()).hexdigest()[:16]
