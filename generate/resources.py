"""Writes the pages with the fields of fedtrain's resources, from their models."""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from fedoperator.api import (
    allowlist,
    base,
    consent,
    consent_status,
    openapi,
    round,
    round_status,
    site,
    status,
    training,
)
from fedoperator.api.validation import immutability
from fedtrain.contract import RECIPES
from generate.combinations import describe_combinations
from generate.repeats import link_repeats
from generate.text import FRONT_MATTER, cell, code, flowing, plain, table

Schema = dict[str, Any]
KINDS = {"array": "list", "object": "mapping", "number": "number"}
BOUNDS = {
    "minimum": "≥ {}",
    "exclusiveMinimum": "> {}",
    "maximum": "≤ {}",
    "exclusiveMaximum": "< {}",
    "maxLength": "at most {} characters",
    "minItems": "at least {}",
    "maxItems": "at most {}",
    "maxProperties": "at most {} keys",
}
IN_TABLE_OF_RECIPES = re.compile("has no (column|such setting)")
"""Matches the rules that only repeat what the table of recipes shows."""

TRAINING = f"""{FRONT_MATTER}
# FederatedTraining

This page lists every field of a `FederatedTraining` (`fedtrain.dev/v1alpha1`, short name `fedt`).
`kubectl explain fedt.spec` prints the same descriptions. Durations are written like `90s`, `30m` or
`1h30m`, and quantities like `4`, `500m` or `2Gi`. The API server rejects unknown fields.
[The status](status.md) has a page of its own.
"""
STATUS = f"""{FRONT_MATTER}
# A training's status

The operator writes these fields of a [`FederatedTraining`](training.md).
`kubectl get fedt NAME -o yaml` prints them, and `fedtrain describe` summarizes them.
"""
ROUND = f"""{FRONT_MATTER}
# FederatedRound

The operator records each round in a `FederatedRound` (short name `fedr`). `kubectl get fedr` shows
a training's history, and `-o wide` adds the participants' shares and the digest of each model.
"""
SITE = f"""{FRONT_MATTER}
# FederatedSite

A `FederatedSite` (short name `feds`) lets the agent of a [site](../how-to/sites.md) connect to the
coordinator's gateway. The coordinator creates it, usually with `fedtrain site add`, and a
participant refers to it by name in `participants[].site`. It holds only digests of the site's keys,
so it is not a secret. `fedtrain site list` shows the status of all sites.
"""
CONSENT = f"""{FRONT_MATTER}
# FederatedConsent

A `FederatedConsent` (short name `fedc`) holds a data owner's decision about one participant of a
training. [Consent](../how-to/approve.md) explains what it protects. At a site without
Kubernetes, `fedtrain site run` stores the same object in `consents/TRAINING.PARTICIPANT.yaml`.
"""
ALLOWLIST = f"""{FRONT_MATTER}
# FederatedAllowlist

The `FederatedAllowlist` (short name `feda`) named `fedtrain-allowed` lists the images, claims and
Secrets that each [consent](consent.md) permits. At a site with Kubernetes, the API server rejects
any of the agent's Jobs that uses something else. `fedtrain consent` and `fedtrain allowlist`
maintain the list for you. With GitOps, you can
[write it yourself](../../charts/fedtrain/README.md#the-allowlist).
"""


def files() -> dict[str, str]:
    pages = {
        "training.md": _training_sections(),
        "status.md": [STATUS, *sections(status.TrainingStatus, "status")],
        "round.md": _resource_sections(ROUND, round.RoundSpec, round_status.RoundStatus),
        "site.md": _resource_sections(SITE, site.SiteSpec, site.SiteStatus),
        "consent.md": _resource_sections(
            CONSENT, consent.ConsentSpec, consent_status.ConsentStatus
        ),
        "allowlist.md": [ALLOWLIST, *sections(allowlist.AllowlistSpec, "spec")],
    }
    return {f"docs/reference/{name}": text for name, text in link_repeats(pages).items()}


def _training_sections() -> list[str]:
    return [
        TRAINING,
        *sections(training.TrainingSpec, "spec"),
        f"## Recipes\n\n{_recipes()}",
        f"## Rules between fields\n\n{describe_combinations()}",
        f"## What may change\n\n{_transitions()}",
    ]


def _resource_sections(
    introduction: str, spec: type[base.Model], state: type[base.Model]
) -> list[str]:
    """The sections of a resource's page. A model that both spec and status use appears once."""
    first = list(sections(spec, "spec"))
    headings = {section.partition("\n")[0] for section in first}
    rest = (s for s in sections(state, "status") if s.partition("\n")[0] not in headings)
    return [introduction, *first, *rest]


def _recipes() -> str:
    """A table of what each recipe reads, and of the settings that not all of them have."""
    infos = RECIPES.values()
    shared = [name for name in next(iter(infos)).settings if all(name in i.settings for i in infos)]
    trained = {"all": "all weights", "lora": "adapters", "head": "`freezeBase`"}
    rows = [
        [
            code(name),
            "; or ".join(", ".join(map(code, group)) for group in info.role_groups),
            ", ".join(
                code(setting)
                for setting in info.settings
                if setting not in shared
                and not (setting in info.options and info.options[setting].outside)
            ),
            *(
                ", ".join(f"{rate:g} with {trained[k]}" for k, rate in rates.items())
                for rates in (info.learning_rates, info.shared_noise_rates)
            ),
        ]
        for name, info in RECIPES.items()
    ]
    head = ["Name", "Columns", "Further settings", "Default `learningRate`"]
    head.append("Default `strategy.learningRate` with shared noise")
    return (
        f"Every [recipe](#recipe) has the column `patient` and the settings "
        f"{', '.join(map(code, shared))}. It refuses the columns and settings of another.\n\n"
        f"{table(head, rows)}"
    )


def _transitions() -> str:
    """The fields that may not change once a training has started, grouped by the error message."""
    fields: dict[str, list[str]] = {}
    for field, _, message in immutability.transition_rules():
        fields.setdefault(message, []).append(code(field))
    return "".join(f"- {', '.join(names)} {plain(message)}\n" for message, names in fields.items())


def sections(model: type[base.Model], name: str) -> Iterator[str]:
    """A section for a pydantic model, then one for each model that its fields use, in order of
    use."""
    schema = model.model_json_schema(by_alias=True, schema_generator=openapi.SchemaGenerator)
    models, left, seen = schema.pop("$defs", {}), list(_referenced_models(schema)), {name}
    classes = {kind.__name__: kind for kind in _subclasses(base.Model)}
    written = issubclass(model, base.StatusModel)
    yield _section(f"`{name}`", schema, models, (), written)
    while left:
        used = left.pop(0)
        if used not in seen:
            seen.add(used)
            yield _section(used, models[used], models, classes[used].rules, written)
            left += _referenced_models(models[used])


def _subclasses(kind: type[base.Model]) -> Iterator[type[base.Model]]:
    for each in kind.__subclasses__():
        yield each
        yield from _subclasses(each)


def _referenced_models(schema: Schema) -> list[str]:
    """Names of the pydantic models to which a model's fields refer, without duplicates, in
    order."""
    found = re.findall(r'"#/\$defs/(\w+)"', json.dumps(schema.get("properties", {})))
    return list(dict.fromkeys(found))


def _section(
    name: str, schema: Schema, models: dict[str, Schema], own: tuple[base.Rule, ...], written: bool
) -> str:
    """A section about one pydantic model. written: whether the operator writes the fields; their
    table then has no defaults."""
    head = ["Field", "Type", *([] if written else ["Default"]), "Description"]
    required = schema.get("required", ())
    rows = []
    for field, found in schema.get("properties", {}).items():
        row = [code(field), _type(found)]
        if not written:
            row.append("**required**" if field in required else _default(found))
        rows.append(
            [*row, " ".join([cell(_description(found, models)), *_constraints(found)]).strip()]
        )
    text = f"## {name}\n\n{plain(flowing(schema.get('description')))}\n\n{table(head, rows)}"
    rules = _list_rules(own)
    return f"{text}\n{rules}" if rules else text


def _description(schema: Schema, models: dict[str, Schema]) -> str:
    """The description of a field, or else the first sentence about the field's pydantic model."""
    if "description" in schema:
        return str(schema["description"])
    for member in _members(schema):
        if reference := member.get("$ref"):
            whole = flowing(models[reference.rsplit("/", 1)[1]].get("description"))
            return re.split(r"(?<=\.) ", whole.partition("\n\n")[0])[0]
    return ""


def _list_rules(rules: Iterable[base.Rule]) -> str:
    """Each message once, after the fields that it applies to. A message that quotes values makes
    sense only with them, so it is left to `fedtrain validate`."""
    fields: dict[str, list[str]] = {}
    for rule in rules:
        if not rule.values and not IN_TABLE_OF_RECIPES.search(rule.message):
            names = fields.setdefault(rule.message.format(), [])
            names += [code(rule.field)] if rule.field else []
    lines = (f"{', '.join(dict.fromkeys(names))} {text}" for text, names in fields.items())
    return "".join(f"- {plain(line.strip())}\n" for line in lines)


def _members(schema: Schema) -> list[Schema]:
    """The schemas that a field's value may have, without null."""
    return [m for m in schema.get("anyOf", [schema]) if m.get("type") != "null"]


def _type(schema: Schema) -> str:
    if schema.get("x-kubernetes-int-or-string"):
        return "quantity"
    return " or ".join(dict.fromkeys(_one_type(member) for member in _members(schema)))


def _one_type(schema: Schema) -> str:
    if reference := schema.get("$ref"):
        name = reference.rsplit("/", 1)[1]
        return f"[{name}](#{name.lower()})"
    if "enum" in schema:
        return ", ".join(code(value) for value in schema["enum"])
    if "const" in schema:
        return code(schema["const"])
    kind = schema.get("type", "any")
    if kind == "array":
        return f"list of {_type(schema.get('items', {}))}"
    if kind == "object" and isinstance(schema.get("additionalProperties"), dict):
        return f"mapping to {_type(schema['additionalProperties'])}"
    if kind == "string" and schema.get("title") in ("duration",):
        return "duration"
    return str(KINDS.get(kind, kind))


def _default(schema: Schema) -> str:
    default = schema.get("default")
    if default is None:
        return ""
    if default == {} and "$ref" in schema:
        return "see its fields"
    return code(json.dumps(default) if not isinstance(default, str) else default or '""')


def _constraints(schema: Schema) -> Iterator[str]:
    """The bounds of a field and the kind of its text, in parentheses."""
    for member in _members(schema):
        title = member.get("title", "text")
        notes = [] if title in ("text", "duration") or title[0].isupper() else [title]
        if title != "duration":
            notes += [
                f.format(_number(member[key]))
                for key, f in BOUNDS.items()
                if _has_bound(member, key)
            ]
        if notes:
            yield plain(f"({', '.join(notes)})")


def _has_bound(schema: Schema, key: str) -> bool:
    """Whether the schema has a bound `key` that is stricter than the limit of JSON numbers."""
    return key in schema and abs(schema[key]) < base.MAX_SAFE_INTEGER


def _number(value: float) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)
