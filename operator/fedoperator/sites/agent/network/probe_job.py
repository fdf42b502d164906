"""Builds the Job that runs the probe. The site's admission policy admits it without a consent,
because it runs a fixed command in the agent's own image, and mounts nothing."""

from collections.abc import Iterable

from fedoperator.resources import containers
from fedoperator.resources.labels import ROLE_LABEL, SITE_LABEL
from fedoperator.resources.metadata import Object
from fedoperator.resources.pod_settings import PodSettings, build_template
from fedoperator.sites.agent.network import probe

NAME = "fedtrain-network-check"
ROLE = "network-check"

IMAGE_ENV, ADDRESS_ENV = "FEDTRAIN_AGENT_IMAGE", "FEDTRAIN_AGENT_ADDRESS"
"""The chart passes these as variables, because the agent in an older image rejects new flags."""

TIME_LIMIT = 300
"""Seconds for the pod to get a node and its image, and to run."""


def build_job(site: str, namespace: str, image: str, address: str, settings: PodSettings) -> Object:
    """A Job whose pod has the labels and nodes of a task, and probes the agent at `address`."""
    container = {
        "name": ROLE,
        "image": image,
        "command": ["python", "-P", "-m", probe.__name__],
        "args": [address],
        # A quota may require limits, but a low one for the CPU would delay the first connection.
        "resources": {
            "requests": {"cpu": "50m", "memory": "64Mi"},
            "limits": {"cpu": "500m", "memory": "64Mi"},
        },
        "securityContext": {
            **containers.CONTAINER_SECURITY_CONTEXT,
            "readOnlyRootFilesystem": True,
        },
    }
    labels = {"app.kubernetes.io/managed-by": "fedtrain", ROLE_LABEL: ROLE}
    pod = {"terminationGracePeriodSeconds": 1, "containers": [container]}
    template = build_template(settings, labels | {SITE_LABEL: site}, pod)
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        # With the site's label, the Job would need an allowlist, which comes only with a consent.
        "metadata": {"name": NAME, "namespace": namespace, "labels": labels},
        "spec": {
            "backoffLimit": 0,
            # These two remove the Job if the agent is stopped before it can.
            "activeDeadlineSeconds": 2 * TIME_LIMIT,
            "ttlSecondsAfterFinished": TIME_LIMIT,
            "template": template,
        },
    }


def read_address(job: Object) -> str:
    return str(job["spec"]["template"]["spec"]["containers"][0]["args"][0])


def read_exit_code(pods: Iterable[Object]) -> int | None:
    """The probe's exit code, once it has ended. An injected sidecar may keep running."""
    for pod in pods:
        for container in (pod.get("status") or {}).get("containerStatuses") or ():
            if container["name"] == ROLE and (ended := container["state"].get("terminated")):
                return int(ended["exitCode"])
    return None
