"""Paths, paging and error mapping of the Kubernetes REST API, for both of fedtrain's clients."""

import re
from collections.abc import Mapping

from fedoperator import api
from fedoperator.kube import errors, json_depth
from fedoperator.resources.metadata import Object

JSON = "application/json"
METADATA_ONLY = f"{JSON};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
"""The media type for a list of objects without their spec and status."""

CORE_GROUP = "/api/v1"
FEDTRAIN_GROUP = f"/apis/{api.API_VERSION}"

PAGE_SIZE = 50
"""Objects per page of a list. Users can make each of them as large as a megabyte."""

_REJECTION = re.compile(
    'admission webhook "[^"]+" denied|Internal error occurred: |etcdserver: request is too large'
)
"""Messages that reject the request itself, whatever their status code. A webhook may use any code,
and the API server sends 500 if a webhook is down, an IP range is full or an object is too large."""


def path(group: str, namespace: str, plural: str, name: str = "") -> str:
    """The URL path of a namespaced collection, or of the object `name` in it."""
    return f"{group}/namespaces/{namespace}/{plural}/{name}".rstrip("/")


def first_page(query: Mapping[str, str] | None = None) -> dict[str, str]:
    """The query for the first page of a list."""
    return {**(query or {}), "limit": str(PAGE_SIZE)}


def next_page(query: Mapping[str, str], page: Object) -> dict[str, str] | None:
    """The query for the page that follows `page`, or None after the last one."""
    token = (page.get("metadata") or {}).get("continue")
    return {**query, "continue": token} if token else None


def parse_object(body: str | bytes) -> Object | None:
    """The JSON object in a response body, or None if it holds anything else."""
    try:
        document = json_depth.loads(body)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None


def classify_error(code: int, status: Object, request: str) -> errors.ClusterError:
    """Map a failed response to the error whose class tells a controller how to react."""
    message = str(status.get("message") or "") or f"{request} failed with status {code}"
    if _REJECTION.match(message):
        return errors.RequestRejected(message)
    if code in (404, 410):
        return errors.Gone(message)
    if code == 409:
        exists = status.get("reason") == "AlreadyExists"
        return errors.AlreadyExists(message) if exists else errors.Conflict(message)
    # An API server that has just started knows no service accounts yet, and responds with 401.
    if code in (401, 429) or code >= 500:
        return errors.Unavailable(f"{request}: {code} {message}")
    return errors.RequestRejected(message)


def is_retryable(code: int | None) -> bool:
    """Whether a command should repeat a failed read. Unlike a controller, it gives up on 401,
    because the user has to log in again. None and 0 mean that there was no response."""
    return code in (None, 0, 410, 429, 500, 502, 503, 504)
