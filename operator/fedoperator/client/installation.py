"""Finds out how the operator for a namespace is installed, with an ordinary user's rights.

The chart publishes a ConfigMap in the namespace that its operator watches, or in kube-public if it
watches all of them. No other namespace is searched, because its users could name any image.
"""

from dataclasses import dataclass

from fedoperator.api.pod_defaults import PodDefaults
from fedoperator.client.kube import ForbiddenError, KubeClient
from fedoperator.common.errors import UsageError

CONFIG_MAP = "fedtrain-installation"
PUBLIC_NAMESPACE = "kube-public"


@dataclass(frozen=True, slots=True, kw_only=True)
class Installation:
    controller_image: str
    defaults: PodDefaults


def find_installation(server: KubeClient) -> Installation | None:
    """The installation that runs the trainings of the client's namespace, or None if this user can
    read none. Raises UsageError."""
    for client in (server, server.with_namespace(PUBLIC_NAMESPACE)):
        try:
            found = client.read(client.core_path("configmaps", CONFIG_MAP))
        except ForbiddenError:  # the right to read it in kube-public comes with the ConfigMap
            continue
        if found is not None:
            return _parse(found.get("data") or {}, client.namespace)
    return None


def _parse(data: dict[str, str], namespace: str) -> Installation:
    try:
        if not data.get("controllerImage"):
            raise ValueError("controllerImage is missing")
        defaults = PodDefaults.from_json(data.get("trainingPods", ""))
    except ValueError as error:
        remedy = "ask the administrator to repair it with `helm upgrade`"
        raise UsageError(f"ConfigMap {namespace}/{CONFIG_MAP}: {error}; {remedy}") from error
    return Installation(controller_image=data["controllerImage"], defaults=defaults)
