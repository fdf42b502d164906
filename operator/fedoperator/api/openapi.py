"""Turns the pydantic models into the structural OpenAPI schemas that CRDs and validation use."""

import functools
import inspect
import json
import re
from typing import Any

import pydantic
from pydantic.json_schema import GenerateJsonSchema
from pydantic_core import core_schema

from fedoperator.api import (
    base,
    consent,
    field_docs,
    site,
    training,
)

Schema = dict[str, Any]


class SchemaGenerator(GenerateJsonSchema):
    """Adds the models' descriptions and CEL rules, and omits titles that repeat field names."""

    def field_title_should_be_set(self, schema: Any) -> bool:
        return False

    def model_schema(self, schema: core_schema.ModelSchema) -> Schema:
        result = super().model_schema(schema)
        result.pop("title", None)
        for name, text in field_docs.read_descriptions(schema["cls"]).items():
            alias = schema["cls"].model_fields[name].alias or name
            result["properties"][alias].setdefault("description", text)
        if rules_of_model := getattr(schema["cls"], "rules", ()):
            result["x-kubernetes-validations"] = [to_validation(rule) for rule in rules_of_model]
        return result

    def encode_default(self, dft: Any) -> Any:
        """Write only the fields that a default object sets; its schema has the other defaults."""
        if isinstance(dft, pydantic.BaseModel):
            return dft.model_dump(mode="json", by_alias=True, exclude_unset=True)
        return super().encode_default(dft)


@functools.cache
def training_schema() -> Schema:
    """The structural schema of a FederatedTraining's spec, without the rules between its fields."""
    return build_schema(training.TrainingSpec, "Desired state of the training.")


@functools.cache
def site_schema() -> Schema:
    """The structural schema of a FederatedSite's spec."""
    return build_schema(site.SiteSpec)


@functools.cache
def consent_schema() -> Schema:
    """The structural schema of a FederatedConsent's spec."""
    return build_schema(consent.ConsentSpec, "The data owner's decision; only they write it.")


def build_schema(model: type[pydantic.BaseModel], description: str = "") -> Schema:
    generated = model.model_json_schema(by_alias=True, schema_generator=SchemaGenerator)
    written = issubclass(model, base.StatusModel)
    schema = _to_structural(generated, generated.get("$defs", {}), defaults=not written)
    return {**schema, "description": description or schema["description"]}


def _to_structural(node: Schema, definitions: dict[str, Schema], *, defaults: bool) -> Schema:
    """Turn pydantic's JSON schema into a structural schema, with all definitions inlined."""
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
        node["description"] = unwrap(node["description"])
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


def unwrap(text: str) -> str:
    """Join the lines of each paragraph of a docstring."""
    paragraphs = inspect.cleandoc(text).split("\n\n")
    return "\n\n".join(" ".join(paragraph.split()) for paragraph in paragraphs)


def to_validation(rule: base.Rule) -> Schema:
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
    cel = [value if isinstance(value, str) else value[0] for value in rule.values]
    values = ", ".join(cel[int(index)] for index in used[::2])
    return f"{json.dumps(text)}.format([{values}])"
