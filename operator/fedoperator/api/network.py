"""spec.network: the addresses that the pods of a training may connect to."""

import ipaddress
from typing import Annotated, ClassVar, Literal

from pydantic import Field

from fedoperator.api.base import AS_SET, Model, Rule


def _is_cidr(text: str) -> bool:
    try:
        ipaddress.ip_network(text)
    except ValueError:
        return False
    return "/" in text


class Egress(Model):
    """Addresses that pods may connect to, such as an object store or a model hub."""

    rules: ClassVar[tuple[Rule, ...]] = (
        Rule(
            cel="isCIDR(self.cidr) && cidr(self.cidr) == cidr(self.cidr).masked()",
            check=lambda egress: _is_cidr(egress.cidr),
            message="is not a CIDR range; write 10.20.0.0/16, or 10.20.30.40/32 for one",
            field="cidr",
        ),
    )

    cidr: Annotated[
        str,
        Field(
            min_length=4,
            max_length=49,
            title="range of addresses",
            json_schema_extra={"example": "10.20.0.0/16"},
        ),
    ]
    """Range of addresses that the pods may connect to, in CIDR notation."""

    ports: Annotated[
        list[Annotated[int, Field(ge=1, le=65535)]], Field(max_length=16, json_schema_extra=AS_SET)
    ] = []
    """Ports that the pods may connect to. Defaults to all ports."""

    protocol: Literal["TCP", "UDP", "SCTP"] | None = None
    """Protocol of the ports; TCP if left out. If `ports` is empty, every protocol is allowed."""


class Network(Model):
    """Connections that the training's pods may make. The cluster must enforce NetworkPolicies."""

    policy: Literal["Strict", "None"] = "Strict"
    """Strict: pods may connect to pods of the same participant, to DNS, and to the hub, which gives
    tasks to resident pods. None: the operator creates no NetworkPolicy, and the NetworkPolicies of
    the namespace decide."""

    egress: Annotated[list[Egress], Field(max_length=32)] = []
    """Addresses that participants' pods may connect to in addition to those of `policy`."""

    all_pods_egress: Annotated[list[Egress], Field(min_length=1, max_length=32)] | None = None
    """Addresses that every pod may connect to, including those that prepare and aggregate, such as
    the control plane of a service mesh whose sidecars you allow."""

    fetch_egress: Annotated[list[Egress], Field(min_length=1, max_length=32)] | None = None
    """Addresses that the Job which fetches model.base.hub may connect to, such as your mirror or
    proxy. No other pod may use them. They can change until the model is fetched. Default: the
    chart's trainingPods.fetchEgress, or else port 443 of public addresses."""
