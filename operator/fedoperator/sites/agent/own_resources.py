"""Combines the resources that a training asks for with those that the site's owner sets."""

from collections.abc import Iterator

from fedoperator.api import accelerators
from fedoperator.api.consent_status import Blocker
from fedoperator.api.field_types import parse_quantity
from fedoperator.api.trainer import Resources, TrainerFields, count_accelerators, processes_per_node
from fedoperator.protocol.offers import Offer
from fedoperator.sites.records.consent import blockers


def apply(offered: TrainerFields, own: Resources | None) -> TrainerFields:
    """The trainer with the owner's resources, and with as many ranks as were offered."""
    if own is None or not (own.requests or own.limits):
        return offered
    merged = _merge(offered.resources or Resources(), own)
    ranks = processes_per_node(offered)
    return offered.model_copy(update={"resources": merged, "processes_per_node": ranks})


def check_devices(offer: Offer, own: Resources | None) -> Iterator[Blocker]:
    """Hold a task whose ranks would lack accelerators, because its every attempt would fail."""
    limits = (own or Resources()).limits or {}
    known = {name: count for name, count in limits.items() if accelerators.is_known(name)}
    ranks = processes_per_node(offer.trainer)
    # A training that asks for fewer devices than ranks has a script that shares them.
    needed = min(ranks, count_accelerators(offer.trainer) or ranks)
    if 0 < accelerators.count_accelerators(known) < needed:
        message = (
            f"the ranks of each pod need {needed} accelerators, but the consent's "
            "spec.give.trainer.resources has fewer; the owner can raise that limit, or the "
            "coordinator can lower the participant's trainer.processesPerNode"
        )
        yield blockers.build(blockers.Reason.SETTING_NEEDED, message)


def _merge(offered: Resources, own: Resources) -> Resources:
    own_requests, own_limits = own.requests or {}, own.limits or {}
    requests, limits = dict(offered.requests or {}), dict(offered.limits or {})
    has_accelerator = any(map(accelerators.is_known, own_limits))
    for name in requests | limits:
        if has_accelerator and accelerators.is_known(name):
            requests.pop(name, None)
            limits.pop(name, None)
    # An offered amount gives way where Kubernetes would refuse it beside the owner's.
    for name, limit in own_limits.items():
        must_equal = "/" in name or name.startswith("hugepages-")
        if name in requests and (must_equal or _exceeds(requests[name], limit)):
            requests[name] = limit
    for name, request in own_requests.items():
        if name in limits and _exceeds(request, limits[name]):
            limits[name] = request
    return offered.replace(
        requests=(requests | own_requests) or None, limits=(limits | own_limits) or None
    )


def _exceeds(amount: str | int, other: str | int) -> bool:
    return parse_quantity(amount) > parse_quantity(other)
