"""The labels of a training's objects; a Job's labels name the task that the Job was created for."""

from collections.abc import Mapping
from typing import Any

from fedoperator.rounds.observed import AttemptKey
from fedoperator.rounds.workloads import workload_name
from fedtrain.contract import Role

TRAINING_LABEL = "fedtrain.dev/training"
ROLE_LABEL = "fedtrain.dev/role"
ROUND_LABEL = "fedtrain.dev/round"
PARTICIPANT_LABEL = "fedtrain.dev/participant"
ATTEMPT_LABEL = "fedtrain.dev/attempt"
RESIDENT_LABEL = "fedtrain.dev/resident"
"""Label of Jobs whose pods stay after their first task."""
SPEC_HASH_ANNOTATION = "fedtrain.dev/made-of"
"""Annotation of every Job: a digest of the spec's fields from which its pods are made; see
`resident_pods.hash_spec`."""
SITE_LABEL = "fedtrain.dev/site"
"""Label of Jobs whose work a site does, and of their pods in the site's cluster; the value is the
site's name."""
OFFER_ANNOTATION = "fedtrain.dev/offer"
"""Annotation of Jobs whose work a site does: the work as JSON; see `site_protocol.Offer`."""
OFFER_ID_ANNOTATION = "fedtrain.dev/work"
"""Annotation of Jobs in the cluster of a site: the id of the coordinator's offer for which the Job
was created."""
REMOTE_MANAGED_BY = "fedtrain.dev/site"
"""The value of `spec.managedBy` that keeps Kubernetes from running a Job."""
INDEX_ANNOTATION = "batch.kubernetes.io/job-completion-index"
JOB_UID_LABEL = "batch.kubernetes.io/controller-uid"


def is_remote(job: Mapping[str, Any]) -> bool:
    """Whether a site does the work of a Job, and the gateway writes the Job's status."""
    manager: str | None = job["spec"].get("managedBy")
    return manager == REMOTE_MANAGED_BY


def is_resident(job: Mapping[str, Any]) -> bool:
    return (job["metadata"].get("labels") or {}).get(RESIDENT_LABEL) == "true"


def attempt_key(job: Mapping[str, Any]) -> AttemptKey | None:
    """The task that a Job's labels name, or None if the operator did not write the labels."""
    labels = job["metadata"].get("labels") or {}
    try:
        return AttemptKey(
            role=Role(labels[ROLE_LABEL]),
            round=int(labels[ROUND_LABEL]),
            participant=labels.get(PARTICIPANT_LABEL, ""),
            attempt=int(labels[ATTEMPT_LABEL]),
        )
    except (KeyError, ValueError):
        return None


def is_user_copy(job: Mapping[str, Any], training: str) -> bool:
    """Whether a Job is a user's copy: it has the labels of one of the operator's Jobs, but another
    name.

    Users copy a Job to search for a fault, and run another command in the copy."""
    identity = attempt_key(job)
    return identity is not None and job["metadata"]["name"] != workload_name(training, identity)
