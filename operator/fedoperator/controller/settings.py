"""Reads the operator's settings from environment variables named FEDTRAIN_*."""

import ipaddress
import os
import re
import socket
import uuid
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Self

from fedoperator.api import pod_defaults
from fedoperator.api.base import parse_duration
from fedoperator.api.pod_defaults import PodDefaults
from fedtrain.common import file_status

_NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
_RESOLVER_FILE = Path("/etc/resolv.conf")
_LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR")


def _default_identity() -> str:
    """A name for this process in the leader election, which must be unique."""
    return f"{socket.gethostname()}_{uuid.uuid4().hex[:8]}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Settings that differ between installations of the operator.

    namespace: the namespace whose trainings the operator watches; empty for all namespaces.
    controller_image: image of the pods that prepare the exchange volume, import models and
    aggregate updates, usually the operator's own image.
    lease_namespace: namespace of the Lease `lease_name`.
    """

    controller_image: str
    lease_namespace: str
    namespace: str = ""
    lease_name: str = "fedtrain-operator"
    identity: str = field(default_factory=_default_identity)
    host: str = ""
    """Address that the operator listens on; empty for all IPv4 and IPv6 addresses."""
    port: int = 8080
    workers: int = 16
    log_level: str = "INFO"
    name_servers: tuple[str, ...] = ()
    """Addresses of the name servers that pods of this cluster have in their resolv.conf."""
    training_pods: PodDefaults = field(default_factory=PodDefaults)
    job_retention: timedelta | None = None
    """How long a finished training keeps its Jobs; None for as long as it exists."""

    @property
    def name(self) -> str:
        """The name of this installation, which all of its replicas share."""
        return f"{self.lease_namespace}/{self.lease_name}"

    @classmethod
    def from_environment(cls, environment: Mapping[str, str] = os.environ) -> Self:
        """Read the settings. Raises ValueError, naming the variable and the remedy."""

        def text(name: str, default: str = "") -> str:
            return environment.get(f"FEDTRAIN_{name}", "").strip() or default

        def integer(name: str, default: int, limits: tuple[int, int]) -> int:
            given, (low, high) = text(name, str(default)), limits
            if not given.isascii() or not given.isdigit() or not low <= int(given) <= high:
                message = f"FEDTRAIN_{name}: {given!r} is not a whole number"
                raise ValueError(f"{message} from {low} to {high}; leave it out for {default}")
            return int(given)

        image = text("CONTROLLER_IMAGE")
        if not image:
            message = "FEDTRAIN_CONTROLLER_IMAGE is not set; set it to the image of the pods that"
            raise ValueError(f"{message} prepare and aggregate, usually the operator's own")
        level = text("LOG_LEVEL", "INFO").upper()
        if level not in _LEVELS:
            raise ValueError(f"FEDTRAIN_LOG_LEVEL: {level!r} is not one of {', '.join(_LEVELS)}")
        watched, retention = text("NAMESPACE"), text("JOB_RETENTION")
        if retention and not re.fullmatch("[0-9]{1,5}[hms]", retention):
            raise ValueError(f"FEDTRAIN_JOB_RETENTION: {retention!r} is not a duration like 24h")
        return cls(
            controller_image=image,
            namespace=watched,
            lease_namespace=text("LEASE_NAMESPACE") or _pod_namespace() or watched or "default",
            lease_name=text("LEASE_NAME", "fedtrain-operator"),
            identity=text("IDENTITY") or _default_identity(),
            host=text("HOST"),
            port=integer("PORT", 8080, (0, 65535)),
            workers=integer("WORKERS", 16, (1, 64)),
            log_level=level,
            name_servers=read_name_servers(_RESOLVER_FILE),
            training_pods=PodDefaults.from_json(environment.get(pod_defaults.ENV, "")),
            job_retention=parse_duration(retention) if retention else None,
        )


def read_name_servers(resolver: Path) -> tuple[str, ...]:
    """The non-loopback name servers in a resolv.conf; empty if the file does not exist."""
    found = []
    for line in (
        resolver.read_text(errors="replace").splitlines() if file_status.exists(resolver) else ()
    ):
        match line.split():
            case ["nameserver", address, *_]:
                with suppress(ValueError):  # ignore invalid addresses, as the resolver does
                    found.append(ipaddress.ip_address(address.partition("%")[0]))
    return tuple(str(address) for address in found if not address.is_loopback)


def _pod_namespace() -> str:
    """Namespace of the pod that this process runs in; empty outside a cluster."""
    return _NAMESPACE_FILE.read_text().strip() if file_status.exists(_NAMESPACE_FILE) else ""
