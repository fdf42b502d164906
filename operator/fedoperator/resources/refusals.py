"""Words the remedy when a quota, a policy or the API server refuses a Job, a pod or a claim."""

import re
import textwrap
from collections.abc import Sequence
from dataclasses import replace

from fedoperator.resources import pod_events
from fedoperator.resources.labels import TRAINING_LABEL, attempt_key
from fedoperator.resources.metadata import View
from fedoperator.rounds.observed import Problem
from fedtrain.contract import Role

_FORBIDDEN_PREFIX = re.compile('^.*?Error creating: (pods|Pod) "[^"]*" is (forbidden|invalid): ')
"""Removed from the event about a rejected pod, because the pod's name changes with every try."""

_CLAIM_PREFIX = re.compile('^.*?create ResourceClaim .*?" is forbidden: ')
"""Removed for the same reason from the event about a rejected resource claim."""

_ABOUT_RESOURCES = re.compile(
    r"must specify|usage per|per (Container|Pod)|limit.*required|resources\.(requests|limits)"
)
"""How a ResourceQuota, a LimitRange or a policy rejects the requests and limits of a pod."""

_BY_POLICY = re.compile("denied (the )?request")
"""How the API server words the refusal of an admission policy or a webhook."""

_EXCEEDS_COUNT = re.compile(r"exceeded quota: \S+ requested: \S*count/(jobs\.batch|pods)=")
"""How the API server words a full quota. Unlike `count/pods`, `pods` leaves out finished ones."""
_CHART_RESOURCES = "the chart's trainingPods.aggregationResources"

_CLAIMS = "trainer.resourceClaims while the training is suspended"
_CLAIMS_AT_SITE = "the consent's spec.give.trainer.resourceClaims"

_ABOUT_USER = re.compile("runAsUser|runAsGroup|fsGroup")
"""How OpenShift's security context constraints, or a policy, reject the user or group of a pod."""


def explain_warning(event: View, role: Role | None, *, in_site: bool) -> Problem:
    """A warning event of a Job or a pod, with the remedy if it is a refusal that we know."""
    if event.get("reason") == pod_events.CLAIM_NOT_CREATED:
        return _explain_resource_claim(event.get("message") or "", in_site)
    text = _FORBIDDEN_PREFIX.sub("", event.get("message") or "")
    if event.get("reason") == "FailedCreate":
        text = add_user_remedy(text)
    if role and event.get("reason") == "FailedCreate" and _ABOUT_RESOURCES.search(text):
        text += f"; {_locate_resources(role, in_site)}"
    return _add_quota_remedy(Problem(reason=event.get("reason") or "Waiting", message=text))


def explain_temporary_disk(events: Sequence[View]) -> Problem | None:
    """Why the claim of a pod's temporary disk is refused, if the pod's events say that."""
    last = pod_events.find_last_event(one for one in events if one.get("reason") == "FailedBinding")
    if last is None:
        return None
    cause = (last.get("message") or "").rpartition("is forbidden: ")[2]
    message = (
        f"the temporary disk for its copy of the model is refused: {cause}; raise that limit, or "
        "give the participant a scratch claim"
    )
    return Problem(reason="FailedCreate", message=message)


def _explain_resource_claim(text: str, in_site: bool) -> Problem:
    """Why Kubernetes cannot make a pod's resource claim from its template."""
    if template := re.search(r'resource claim template "([^"]+)": .* not found', text):
        message = (
            f"ResourceClaimTemplate {template[1]!r} does not exist; create it, or correct "
            f"{_CLAIMS_AT_SITE if in_site else _CLAIMS}"
        )
        return Problem(reason=pod_events.CLAIM_NOT_CREATED, message=message)
    message = _CLAIM_PREFIX.sub("its resource claim is refused: ", text)
    if "exceeded quota" not in text:
        return Problem(reason=pod_events.CLAIM_NOT_CREATED, message=message)
    # Others may free such a quota, just like one for which the pod itself is refused.
    message += "; once the quota has room, Kubernetes may take up to 17 minutes to try again"
    return Problem(reason="FailedCreate", message=message)


def explain_refusal(document: View, reason: str, refusal: str) -> Problem:
    """Why the API server has refused to create an object, with the remedy if one is known."""
    message = add_user_remedy(refusal[:2048])
    if document["kind"] == "Job" and (key := attempt_key(document)):
        message = _add_policy_remedy(message, key.role)
    return _add_quota_remedy(Problem(reason=reason, message=message))


def _add_quota_remedy(problem: Problem) -> Problem:
    """The problem with its remedy, if a quota counts finished Jobs or pods, which stay."""
    if not _EXCEEDS_COUNT.search(problem.message):
        return problem
    remedy = (
        "finished Jobs count, so the operator deletes this training's, except for its last "
        "failures. If this lasts, raise the quota, or delete the Jobs of a finished training with "
        f"`kubectl delete jobs -l {TRAINING_LABEL}=NAME`"
    )
    return replace(problem, message=f"{problem.message[:1700]}; {remedy}", exceeds_count=True)


def _add_policy_remedy(refusal: str, role: Role) -> str:
    """Add the settings that can satisfy a policy that has refused a Job of the operator."""
    if _ABOUT_USER.search(refusal) or not _BY_POLICY.search(refusal):
        return refusal
    resources = _locate_resources(role, in_site=False)
    if role is Role.OPEN:  # there is no Job to delete
        resources = f"set {_CHART_RESOURCES}"
    return (
        f"{textwrap.shorten(refusal, 600)}; if the policy asks for requests or limits, "
        f"{resources}; set what else all pods need, such as labels, in the chart's trainingPods"
    )


def add_user_remedy(refusal: str) -> str:
    """Add the remedy to the refusal of a pod, if that is about its user or group."""
    if not _ABOUT_USER.search(refusal):
        return refusal
    remedy = (
        "if the cluster assigns users, set `openshift: true` in the chart's values (a training "
        "keeps a user that spec.security names, or that has made its folders)"
    )
    # OpenShift lists all of its constraints, which would push the remedy out of a status.
    return f"{textwrap.shorten(refusal, 600)}; {remedy}"


def _locate_resources(role: Role, in_site: bool) -> str:
    """How the user corrects the requests and limits of a refused pod with this role."""
    field = name_resources(role, in_site)
    if in_site:  # the agent then replaces the Job
        return f"set this pod's resources in {field}"
    if role is Role.OPEN:
        return f"set this pod's resources in {field}, and delete the Job"
    if role.traits.runs_script:
        return f"suspend the training, and set this pod's resources in spec.{field}"
    return f"set this pod's resources in spec.{field}, or for all trainings in {_CHART_RESOURCES}"


def name_resources(role: Role, in_site: bool) -> str:
    """The field with the requests and limits of a pod with this role."""
    if role is Role.OPEN:
        return _CHART_RESOURCES
    if in_site:
        return "the consent's spec.give.trainer.resources"
    if role is Role.OUTPUT:
        return "output.resources"
    return "trainer.resources" if role.traits.runs_script else "aggregation.resources"
