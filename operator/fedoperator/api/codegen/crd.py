"""Generates the CustomResourceDefinitions from the pydantic models.

The pydantic models define the schema of the CRDs and the descriptions of the fields. This module
adds to the schema only what the pydantic models cannot express.
"""

import functools
import inspect
import json
import re
from typing import Any

import pydantic
from pydantic.json_schema import GenerateJsonSchema
from pydantic_core import core_schema

from fedoperator.api import (
    GROUP,
    VERSION,
    allowlist,
    base,
    consent,
    field_docs,
    round,
    site,
    status,
    training,
)
from fedoperator.api.validation import cross_field, immutability

Schema = dict[str, Any]

_TYPE_META = {
    "apiVersion": "The version of the API this object is written in.",
    "kind": "The kind of this object.",
}
_AGE = ("Age", ".metadata.creationTimestamp", "date")
_TRAINING_COLUMNS = (
    ("Phase", ".status.phase", "string"),
    ("Round", ".status.progress", "string"),
    ("Participants", ".status.reported", "string"),
    ("Metric", ".status.score", "string"),
    ("Epsilon", ".status.epsilon", "string"),
    ("Reason", ".status.reason", "string"),
    _AGE,
)
_ROUND_COLUMNS = (
    ("Round", ".spec.round", "integer"),
    ("Phase", ".status.phase", "string"),
    ("Accepted", ".status.accepted", "string"),
    ("Metric", ".status.score", "string"),
    ("Worst", ".status.worst", "string"),
    ("Samples (share)", ".status.shares", "string"),
    ("Digest", ".status.globalModel.digest", "string"),
    _AGE,
)
_SITE_COLUMNS = (
    ("State", ".status.state", "string"),
    ("Since", ".status.since", "date"),
    ("Agent", ".status.agent", "string"),
    ("Work", ".status.work", "string"),
)
_CONSENT_COLUMNS = (
    ("Image", ".status.asked.image", "string"),
    ("Command", ".status.asked.command", "string"),
    ("GPUs", r".status.asked.most.resources.nvidia\.com/gpu", "string"),
    ("State", ".status.state", "string"),
    ("Sent", ".status.sent.updates", "integer"),
)


class SchemaGenerator(GenerateJsonSchema):
    """Makes pydantic's JSON schema with the models' CEL rules, and without titles that repeat field
    names."""

    def field_title_should_be_set(self, schema: Any) -> bool:
        return False

    def model_schema(self, schema: core_schema.ModelSchema) -> Schema:
        result = super().model_schema(schema)
        result.pop("title", None)
        for name, text in field_docs.read_descriptions(schema["cls"]).items():
            alias = schema["cls"].model_fields[name].alias or name
            result["properties"][alias].setdefault("description", text)
        if rules_of_model := getattr(schema["cls"], "rules", ()):
            result["x-kubernetes-validations"] = [_to_validation(rule) for rule in rules_of_model]
        return result

    def encode_default(self, dft: Any) -> Any:
        """Write a default object with only the fields that it sets; the schema of the object's type
        has the defaults of all other fields."""
        if isinstance(dft, pydantic.BaseModel):
            return dft.model_dump(mode="json", by_alias=True, exclude_unset=True)
        return super().encode_default(dft)


@functools.cache
def spec_schema() -> Schema:
    """The structural schema of a FederatedTraining's spec, with the rules between its fields."""
    schema = _build_schema(training.TrainingSpec, "The training that is wanted.")
    schema["x-kubernetes-validations"] = [_to_validation(rule) for rule in cross_field.SPEC_RULES]
    return schema


def training_crd() -> Schema:
    transitions = [
        {"rule": cel, "message": message, "fieldPath": f".{field}"}
        for field, cel, message in immutability.transition_rules()
    ]
    root = {
        **_root_schema(training.TrainingSpec.__doc__),
        "required": ["spec"],
        "x-kubernetes-validations": [*map(_to_validation, cross_field.ROOT_RULES), *transitions],
    }
    root["properties"]["spec"] = spec_schema()
    root["properties"]["status"] = _build_schema(status.TrainingStatus)
    return _build_crd(training.KIND, training.PLURAL, "fedt", root, _TRAINING_COLUMNS)


def round_crd() -> Schema:
    spec = _build_schema(round.RoundSpec)
    spec["x-kubernetes-validations"] = [
        {"rule": "self == oldSelf", "message": "cannot change once the round has begun"}
    ]
    root = {**_root_schema(round.__doc__), "required": ["spec"]}
    root["properties"]["spec"] = spec
    root["properties"]["status"] = _build_schema(round.RoundStatus)
    return _build_crd(round.KIND, round.PLURAL, "fedr", root, _ROUND_COLUMNS)


@functools.cache
def site_schema() -> Schema:
    """The structural schema of a FederatedSite's spec."""
    return _build_schema(site.SiteSpec)


def site_crd() -> Schema:
    root = {
        **_root_schema(site.SiteSpec.__doc__),
        "required": ["spec"],
        "x-kubernetes-validations": [_to_validation(cross_field.name_rule("site"))],
    }
    root["properties"]["spec"] = site_schema()
    root["properties"]["status"] = _build_schema(site.SiteStatus)
    return _build_crd(site.KIND, site.PLURAL, "feds", root, _SITE_COLUMNS)


@functools.cache
def consent_schema() -> Schema:
    """The structural schema of a FederatedConsent's spec."""
    return _build_schema(consent.ConsentSpec, "The decision of the owner, who alone writes it.")


def consent_crd() -> Schema:
    root = _root_schema(consent.ConsentSpec.__doc__)
    root["properties"]["spec"] = consent_schema()
    root["properties"]["status"] = _build_schema(consent.ConsentStatus)
    return _build_crd(consent.KIND, consent.PLURAL, "fedc", root, _CONSENT_COLUMNS)


def allowlist_crd() -> Schema:
    root = {**_root_schema(allowlist.AllowlistSpec.__doc__), "required": ["spec"]}
    root["properties"]["spec"] = _build_schema(allowlist.AllowlistSpec)
    return _build_crd(allowlist.KIND, allowlist.PLURAL, "feda", root, (_AGE,))


def _build_schema(model: type[pydantic.BaseModel], description: str = "") -> Schema:
    generated = model.model_json_schema(by_alias=True, schema_generator=SchemaGenerator)
    written = issubclass(model, base.StatusModel)
    schema = _to_structural(generated, generated.get("$defs", {}), defaults=not written)
    return {**schema, "description": description or schema["description"]}


def _to_structural(node: Schema, definitions: dict[str, Schema], *, defaults: bool) -> Schema:
    """Turn pydantic's JSON schema into the structural schema that a CRD needs, with all definitions
    inlined."""
    node = dict(node)
    if reference := node.pop("$ref", None):
        node = {**definitions[reference.rsplit("/", 1)[1]], **node}
        return _to_structural(node, definitions, defaults=defaults)
    members = node.get("anyOf", [])
    if {"type": "null"} in members:
        (member,) = (member for member in members if member != {"type": "null"})
        del node["anyOf"]
        if node.get("default") is None:
            node.pop("default", None)
        else:
            node["nullable"] = True
        return _to_structural({**member, **node}, definitions, defaults=defaults)
    node.pop("$defs", None)
    if not defaults:
        node.pop("default", None)
    if "const" in node:
        node["enum"] = [node.pop("const")]
    if "exclusiveMinimum" in node:
        node["minimum"], node["exclusiveMinimum"] = node["exclusiveMinimum"], True
    if "exclusiveMaximum" in node:
        node["maximum"], node["exclusiveMaximum"] = node["exclusiveMaximum"], True
    if "description" in node:
        node["description"] = _unwrap(node["description"])
    if "properties" in node:
        node["properties"] = {
            name: _to_structural(child, definitions, defaults=defaults)
            for name, child in node["properties"].items()
        }
    if "items" in node:
        node["items"] = _to_structural(node["items"], definitions, defaults=defaults)
        node.setdefault("x-kubernetes-list-type", "atomic")
    values = node.pop("additionalProperties", False)
    if values is True:
        node["x-kubernetes-preserve-unknown-fields"] = True
    elif values:
        node["additionalProperties"] = _to_structural(values, definitions, defaults=defaults)
    return node


def _unwrap(text: str) -> str:
    """Join the lines of each paragraph of a docstring; line ends are only for readers of the
    source."""
    paragraphs = inspect.cleandoc(text).split("\n\n")
    return "\n\n".join(" ".join(paragraph.split()) for paragraph in paragraphs)


def _to_validation(rule: base.Rule) -> Schema:
    validation = {"rule": rule.cel}
    if rule.values:
        validation["messageExpression"] = _message_expression(rule)
    else:
        validation["message"] = rule.message.format()
    if rule.field:
        validation["fieldPath"] = f".{rule.field}"
    return validation


def _message_expression(rule: base.Rule) -> str:
    """A CEL expression for the rule's error message. The expression uses format(), because CEL's
    cost estimate assumes that a concatenated string has unlimited length."""
    text, *used = re.split(r"\{(\d)\}", rule.message)
    for following in used[1::2]:
        text += f"%s{following}"
    values = ", ".join(rule.values[int(index)][0] for index in used[::2])
    return f"{json.dumps(text)}.format([{values}])"


def _root_schema(description: str | None) -> Schema:
    standard = {name: {"type": "string", "description": d} for name, d in _TYPE_META.items()}
    return {
        "type": "object",
        "description": _unwrap(description or ""),
        "properties": {**standard, "metadata": {"type": "object"}},
    }


def _build_crd(
    kind: str, plural: str, short: str, root: Schema, columns: tuple[tuple[str, str, str], ...]
) -> Schema:
    names = {
        "kind": kind,
        "listKind": f"{kind}List",
        "plural": plural,
        "singular": kind.lower(),
        "shortNames": [short],
        "categories": ["fedtrain"],
    }
    version = {
        "name": VERSION,
        "served": True,
        "storage": True,
        **({"subresources": {"status": {}}} if "status" in root["properties"] else {}),
        "additionalPrinterColumns": [
            {"name": name, "type": kind, "jsonPath": path} for name, path, kind in columns
        ],
        "schema": {"openAPIV3Schema": root},
    }
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{GROUP}"},
        "spec": {"group": GROUP, "names": names, "scope": "Namespaced", "versions": [version]},
    }
