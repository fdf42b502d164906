"""Find what is wrong with the metadata of a training or site: its name, labels and annotations.

Labels and annotations follow the rules of Kubernetes (k8s.io/apimachinery, api/validation).
"""

import re
from collections.abc import Iterator
from typing import Any

import pydantic

from fedoperator.api.base import NAME_LIMIT, Name
from fedoperator.api.validation import messages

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

_NAME: pydantic.TypeAdapter[str] = pydantic.TypeAdapter(Name)
_WORD = "[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"
_DOMAIN = "[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*"

Finding = tuple[str, object, str]


def check_metadata(metadata: Any, what: str = "training") -> Iterator[Finding]:
    """(field, value, message) of each mistake in the metadata that the API server would refuse.
    what: the word for the object in error messages, training or site."""
    if not isinstance(metadata, dict):
        yield "metadata", metadata, f"is missing; give the {what} a name there"
        return
    for field in metadata:
        if field not in FIELDS:
            yield f"metadata.{field}", field, messages.describe_unknown_field(field, FIELDS)
    yield from _check_name(metadata.get("name"), metadata.get("generateName"), what)
    yield from _check_labels(metadata.get("labels"))
    yield from _check_annotations(metadata.get("annotations"))


def _check_name(name: object, generated: object, kind: str) -> Iterator[Finding]:
    remedy = f"use at most {NAME_LIMIT} lower-case letters, digits and -, beginning with a letter"
    if name in (None, ""):
        if generated in (None, ""):
            yield "metadata.name", name, f"is missing; give the {kind} a name"
        elif not isinstance(generated, str) or not _is_name(generated + _SUFFIX):
            what = f"{messages.format_value(generated)} with five more characters is not a valid name for a"
            yield "metadata.generateName", generated, f"{what} {kind}; {remedy}"
    elif not _is_name(name):
        message = f"{messages.format_value(name)} is not a valid name for a {kind}; {remedy}"
        yield "metadata.name", name, message


def _is_name(given: object) -> bool:
    try:
        _NAME.validate_python(given, strict=True)
    except pydantic.ValidationError:
        return False
    return True


def _check_string_map(field: str, given: object) -> Iterator[Finding]:
    """Find labels or annotations whose value is not a text. A null value, or null instead of the
    whole mapping, is no mistake."""
    if given is not None and not isinstance(given, dict):
        yield (
            field,
            given,
            f"{messages.format_value(given)} is not a mapping; write key: value there",
        )
        return
    for key, value in (given or {}).items():
        if value is not None and not isinstance(value, str):
            what = f"{messages.format_value(value)} is not a text; write it in quotes"
            yield f"{field}.{key}", value, what


def _check_labels(given: object) -> Iterator[Finding]:
    wrong = list(_check_string_map("metadata.labels", given))
    yield from wrong
    if wrong or not isinstance(given, dict):
        return
    for key, value in given.items():
        if not _is_qualified(key):
            yield f"metadata.labels.{key}", key, _invalid_key_message(key)
        if value and not re.fullmatch(_WORD, value):
            what = f"{messages.format_value(value)} is not a valid value of a label; use at most 63 letters,"
            yield f"metadata.labels.{key}", value, f"{what} digits, -, _ and ."


def _check_annotations(given: object) -> Iterator[Finding]:
    wrong = list(_check_string_map("metadata.annotations", given))
    yield from wrong
    if wrong or not isinstance(given, dict):
        return
    for key in given:
        if not _is_qualified(key.lower()):
            yield f"metadata.annotations.{key}", key, _invalid_key_message(key)
    texts = (text or "" for pair in given.items() for text in pair)
    size = sum(len(text.encode(errors="replace")) for text in texts)
    if size > ANNOTATIONS_LIMIT:
        message = f"{size} bytes are too much; use {ANNOTATIONS_LIMIT} or less"
        yield "metadata.annotations", size, message


def _is_qualified(key: object) -> bool:
    """Whether the key of a label or annotation is valid: a name, or a domain, a slash and a
    name."""
    if not isinstance(key, str):
        return False
    domain, slash, word = key.rpartition("/")
    if slash and not (len(domain) <= 253 and re.fullmatch(_DOMAIN, domain)):
        return False
    return re.fullmatch(_WORD, word) is not None


def _invalid_key_message(key: object) -> str:
    what = f"{messages.format_value(key)} is not a valid key of a label or an annotation; write it like"
    return f"{what} example.com/team"
