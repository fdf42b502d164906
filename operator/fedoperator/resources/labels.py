"""Labels and annotations of a training's objects. A Job's labels identify its first task."""

from fedoperator.resources.metadata import View, get_label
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
HUB_LABELS = {ROLE_LABEL: str(Role.PREPARE), RESIDENT_LABEL: "true"}
SPEC_HASH_ANNOTATION = "fedtrain.dev/made-of"
"""Annotation of every Job: a hash of the spec fields from which its pods are built."""
SETTINGS_HASH_ANNOTATION = "fedtrain.dev/settings"
"""Annotation of the Jobs that prepare and fetch; see `corrections`."""
EGRESS_LABEL = "fedtrain.dev/egress"
"""Label by which a NetworkPolicy selects the pods that fetch from the same addresses."""
NO_POLICY_LABEL = "fedtrain.dev/no-network-policy"
"""Label of pods with `network.policy: None`, for which the chart's policies must open nothing."""
SITE_LABEL = "fedtrain.dev/site"
"""The site's name, on remote Jobs and on the Jobs and pods in the site's own cluster."""
OFFER_ANNOTATION = "fedtrain.dev/offer"
"""Annotation of Jobs that a site runs: the `protocol.offers.Offer` as JSON."""
OFFER_ID_ANNOTATION = "fedtrain.dev/work"
"""Annotation of Jobs in a site's cluster: the id of the offer that they run."""
REMOTE_MANAGED_BY = "fedtrain.dev/site"
"""The value of `spec.managedBy` that keeps Kubernetes from running a Job."""
INDEX_ANNOTATION = "batch.kubernetes.io/job-completion-index"
JOB_UID_LABEL = "batch.kubernetes.io/controller-uid"


def is_remote(job: View) -> bool:
    """Whether a site runs the Job's task, in which case the gateway writes its status."""
    manager: str | None = job["spec"].get("managedBy")
    return manager == REMOTE_MANAGED_BY


def is_in_site(job: View) -> bool:
    """Whether a site's agent has made the Job, in the site's own cluster."""
    return bool(get_label(job, SITE_LABEL)) and not is_remote(job)


def is_resident(job: View) -> bool:
    return get_label(job, RESIDENT_LABEL) == "true"


def attempt_key(job: View) -> AttemptKey | None:
    """The task that a Job's labels name, or None if the operator did not write the labels."""
    labels = job["metadata"].get("labels") or {}
    try:
        return AttemptKey(
            role=Role(labels[ROLE_LABEL]),
            round=int(labels[ROUND_LABEL]),
            participant=labels.get(PARTICIPANT_LABEL, ""),
            attempt=int(labels[ATTEMPT_LABEL]),
        )
    except KeyError, ValueError:
        return None


def is_user_copy(job: View) -> bool:
    """Whether a Job has the labels of one of ours but another name. Users make such copies to
    debug a failure with a different command."""
    key, training = attempt_key(job), get_label(job, TRAINING_LABEL) or ""
    return key is not None and job["metadata"]["name"] != workload_name(training, key)
