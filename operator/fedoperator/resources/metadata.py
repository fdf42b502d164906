"""Accessors for the metadata of any Kubernetes object."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

Object = dict[str, Any]
"""A Kubernetes object, or a part of one, as parsed from JSON."""

View = Mapping[str, Any]
"""An `Object` that is only read."""


def get_label(document: View, name: str) -> str | None:
    value: str | None = (document["metadata"].get("labels") or {}).get(name)
    return value


def is_deleting(document: View) -> bool:
    return "deletionTimestamp" in document["metadata"]


def is_owned(document: View, owner: str) -> bool:
    """Whether the object's controller has the uid `owner`."""
    references = document["metadata"].get("ownerReferences") or []
    return any(r.get("controller") and r.get("uid") == owner for r in references)


def format_time(moment: datetime) -> str:
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
