"""Reads the requests to the API server from its audit log."""

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

OPERATOR = "fedtrain-operator"
"""The user agent of the operator's requests."""

POLICY: dict[str, Any] = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "omitStages": ["RequestReceived", "ResponseStarted"],
    "rules": [
        {
            # For changes of a Job's status, log the request's body, which says whether the Job has
            # ended. That of a training says whether only its progress has changed.
            "level": "Request",
            "verbs": ["update", "patch"],
            "resources": [
                {"group": "batch", "resources": ["jobs/status"]},
                {"group": "fedtrain.dev", "resources": ["federatedtrainings/status"]},
            ],
        },
        {
            "level": "Metadata",
            "resources": [
                {"group": "fedtrain.dev"},
                {"group": "batch"},
                {"group": "coordination.k8s.io"},
                {"group": "networking.k8s.io"},
                {"group": "", "resources": ["services", "events", "persistentvolumeclaims"]},
            ],
        },
        {"level": "Metadata", "verbs": ["list"], "resources": [{"group": ""}]},
        {"level": "None"},
    ],
}

_OF_ONE = "labelSelector=fedtrain.dev/training%3D"
_OVER = {"SuccessCriteriaMet", "FailureTarget", "Complete", "Failed"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A request to the API server. at, until: the times at which the API server received and
    answered the request, in seconds since the epoch.

    ends: whether this request reported that a Job has ended. status: the status that it wrote.
    """

    agent: str
    verb: str
    resource: str
    namespace: str
    name: str
    uri: str
    code: int
    at: float
    until: float
    ends: bool = False
    status: dict[str, Any] = field(default_factory=dict)

    @property
    def by_operator(self) -> bool:
        return self.agent.startswith(OPERATOR)

    @property
    def writes(self) -> bool:
        return self.verb not in ("get", "list", "watch")

    @property
    def looks(self) -> bool:
        """Whether this request begins a reconciliation. The operator begins each reconciliation of
        a training with a request for the first page of its Jobs.
        """
        mine = self.by_operator and self.verb == "list" and self.resource == "jobs"
        return mine and _OF_ONE in self.uri and "continue=" not in self.uri

    @property
    def training(self) -> str:
        """The training that this request is about; training names in this benchmark have no
        hyphen.
        """
        if self.name:
            return self.name.partition("-")[0].partition(".")[0]
        return self.uri.partition(_OF_ONE)[2].partition("&")[0]


def requests(log: Path) -> list[Request]:
    """All requests in the log, in the order in which they were received."""
    return sorted(_read(log), key=lambda r: r.at)


def _read(log: Path) -> Iterator[Request]:
    with log.open() as file:
        for line in file:
            if not line.endswith("\n"):
                return  # The API server is still writing the log's last line.
            event = json.loads(line)
            what = event.get("objectRef") or {}
            resource = "/".join(
                part for part in (what.get("resource"), what.get("subresource")) if part
            )
            body = event.get("requestObject") or {}
            conditions = (body.get("status") or {}).get("conditions") or []
            yield Request(
                agent=event.get("userAgent", ""),
                verb=event["verb"],
                resource=resource,
                namespace=what.get("namespace", ""),
                name=what.get("name", ""),
                uri=event["requestURI"],
                code=(event.get("responseStatus") or {}).get("code", 0),
                at=_seconds(event["requestReceivedTimestamp"]),
                until=_seconds(event["stageTimestamp"]),
                ends=resource == "jobs/status"
                and any(c["type"] in _OVER and c["status"] == "True" for c in conditions),
                status=body.get("status") or {},
            )


def _seconds(text: str) -> float:
    return datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()
