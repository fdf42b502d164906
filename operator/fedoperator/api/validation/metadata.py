"""Find what is wrong with the metadata of a training or site: its name, labels and annotations.

Labels and annotations follow the rules of Kubernetes (k8s.io/apimachinery, api/validation).
"""

import re
from collections.abc import Iterator
from typing import Any

from fedoperator.api.base import NAME_LIMIT, check_name
from fedoperator.api.pod_metadata import KEY, WORD
from fedoperator.api.validation.messages import describe_unknown_field, format_value

FIELDS = (
    "annotations",
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generateName",
    "generation",
    "labels",
    "managedFields",
    "name",
    "namespace",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
)
ANNOTATIONS_LIMIT = 256 * 1024
"""The limit for the size of all annotations of an object together, with their keys, in bytes."""

_SUFFIX = "x" * 5
"""A text as long as the suffix that the API server appends to generateName."""


Finding = tuple[str, object, str]


def check_metadata(metadata: Any, what: str = "training") -> Iterator[Finding]:
    """(field, value, message) for each error in the metadata of a training or site (`what`)."""
    if not isinstance(metadata, dict):
        yield "metadata", metadata, f"is missing; give the {what} a name there"
        return
    for field in metadata:
        if field not in FIELDS:
            yield f"metadata.{field}", field, describe_unknown_field(field, FIELDS)
    yield from _check_name(metadata.get("name"), metadata.get("generateName"), what)
    for field, check in (("labels", _check_labels), ("annotations", _check_annotations)):
        given = metadata.get(field)
        wrong = list(_check_string_map(f"metadata.{field}", given))
        yield from wrong or check(given or {})


def _check_name(name: object, prefix: object, kind: str) -> Iterator[Finding]:
    rule = f"use at most {NAME_LIMIT} lower-case letters, digits and -, beginning with a letter"
    invalid = f"is not a valid name for a {kind}; {rule}"
    if name not in (None, ""):
        if not isinstance(name, str) or check_name(name):
            yield "metadata.name", name, f"{format_value(name)} {invalid}"
    elif prefix in (None, ""):
        yield "metadata.name", name, f"is missing; give the {kind} a name"
    elif not isinstance(prefix, str) or check_name(prefix + _SUFFIX):
        message = f"{format_value(prefix)} with five more characters {invalid}"
        yield "metadata.generateName", prefix, message


def _check_string_map(field: str, given: object) -> Iterator[Finding]:
    """Find labels or annotations that are not strings. Null is allowed, also for the whole map."""
    if given is not None and not isinstance(given, dict):
        yield (
            field,
            given,
            f"{format_value(given)} is not a mapping; write key: value there",
        )
        return
    for key, value in (given or {}).items():
        if value is not None and not isinstance(value, str):
            what = f"{format_value(value)} is not a string; write it in quotes"
            yield f"{field}.{key}", value, what


def _check_labels(given: dict[Any, str | None]) -> Iterator[Finding]:
    for key, value in given.items():
        if not isinstance(key, str) or not KEY.fullmatch(key):
            yield f"metadata.labels.{key}", key, _invalid_key_message(key)
        if value and not re.fullmatch(WORD, value):
            remedy = "use at most 63 letters, digits, -, _ and ."
            message = f"{format_value(value)} is not a valid label value; {remedy}"
            yield f"metadata.labels.{key}", value, message


def _check_annotations(given: dict[Any, str | None]) -> Iterator[Finding]:
    for key in given:
        if not KEY.fullmatch(key.lower()):
            yield f"metadata.annotations.{key}", key, _invalid_key_message(key)
    texts = (text or "" for pair in given.items() for text in pair)
    size = sum(len(text.encode(errors="replace")) for text in texts)
    if size > ANNOTATIONS_LIMIT:
        message = f"{size} bytes is too large; use {ANNOTATIONS_LIMIT} or less"
        yield "metadata.annotations", size, message


def _invalid_key_message(key: object) -> str:
    return f"{format_value(key)} is not a valid key; write it like example.com/team"
