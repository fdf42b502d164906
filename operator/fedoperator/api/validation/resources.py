"""Finds requests and limits that Kubernetes would refuse in a pod.

The CRD accepts them, because `fedtrain run` and sites without Kubernetes do, and because a rule for
each of a thousand participants would cost too much.
"""

from collections.abc import Iterator

from fedoperator.api import accelerators
from fedoperator.api.field_types import parse_quantity
from fedoperator.api.trainer import Resources
from fedoperator.api.training import TrainingSpec

_OVERCOMMITTED = ("cpu", "memory", "ephemeral-storage")
"""The only resources of which a pod may use more than it requests."""


def find_problems(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    """(field, message) for each mistake in the resources of a pod in this cluster."""
    given = {"aggregation": spec.aggregation.resources}
    if spec.output is not None:
        given["output"] = spec.output.resources
    for path, party in spec.parties_by_path.items():
        if party.site is not None:
            continue
        if party.trainer is not None and party.trainer.resources is not None:
            given[f"{path}.trainer"] = party.trainer.resources
        else:
            given["trainer"] = spec.trainer.resources
    for path, resources in given.items():
        for message in find_mistakes(resources or Resources()):
            yield f"spec.{path}.resources", message


def find_mistakes(resources: Resources) -> Iterator[str]:
    requests, limits = resources.requests or {}, resources.limits or {}
    for name, amount in (requests | limits).items():
        is_extended = accelerators.is_extended(name)
        is_exclusive = is_extended or name.startswith("hugepages-")
        request, limit = requests.get(name, amount), limits.get(name)
        if "/" not in name and not is_exclusive and name not in _OVERCOMMITTED:
            known = f"{', '.join(_OVERCOMMITTED)}, or a name with a domain such as nvidia.com/gpu"
            yield f"Kubernetes has no resource {name}; use {known}"
        elif limit is None:
            if is_exclusive:
                yield f"{name} needs a limit; move it from requests to limits"
        elif is_extended and parse_quantity(limit) % 1:
            yield f"{limit} of {name} is not a whole number; round it"
        elif is_exclusive and parse_quantity(request) != parse_quantity(limit):
            yield f"the request for {name} must equal its limit; remove it from requests"
        elif parse_quantity(request) > parse_quantity(limit):
            yield f"the request for {name} ({request}) exceeds its limit ({limit}); lower it"
