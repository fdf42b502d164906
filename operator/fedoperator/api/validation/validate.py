"""Finds every problem in a FederatedTraining, FederatedSite or FederatedConsent.

That covers all that the CRD's schema and CEL rules reject, plus checks too expensive for CEL.
"""

import dataclasses
import json
from collections.abc import Callable, Iterator
from typing import Any

import pydantic
import pydantic_core

from fedoperator.api import API_VERSION, consent, openapi, recipe_fine_tuning, round, site
from fedoperator.api.base import Model, parse_duration
from fedoperator.api.field_types import SHARED_MEMORY_PATH
from fedoperator.api.participant import Participant
from fedoperator.api.pod_metadata import check_keys
from fedoperator.api.recipe import Recipe
from fedoperator.api.status import TrainingStatus
from fedoperator.api.trainer import TrainerFields
from fedoperator.api.training import KIND, TrainingSpec
from fedoperator.api.validation import (
    cross_field,
    immutability,
    messages,
    metadata,
    output,
    shared_noise,
)
from fedoperator.api.validation.messages import Path, format_path, format_value

PARAMETERS_LIMIT = 32 * 1024
"""Maximum size of spec.parameters in bytes of JSON; a pod gets them in an environment variable."""

PARAMETERS_DEPTH = 64
"""The limit for nested levels in spec.parameters; every JSON parser can read 64 levels."""

OFFER_LIMIT = 64 * 1024
"""Maximum size of the trainer that a site gets, in bytes of JSON. It shares a Job's annotations,
which are limited to 256 KiB, with the parameters and the task."""

_FINE_TUNING = "spec.personalization.fineTune.parameters"
_TOP_LEVEL_FIELDS = ("apiVersion", "kind", "metadata", "spec", "status")
_KINDS = (KIND, round.KIND, site.KIND, consent.KIND)


@dataclasses.dataclass(frozen=True, slots=True)
class FieldProblem:
    """One invalid field of an object.

    Attributes:
        field: its path, as kubectl writes it.
        message: what is wrong, and the remedy.
        operator_only: the API server accepts the object, so the operator reports it in a condition.
        is_fixed: the field has changed, which it cannot once the training has started.
    """

    field: str
    value: object
    message: str
    operator_only: bool = False
    is_fixed: bool = False

    def __str__(self) -> str:
        return f"{self.field}: {self.message}"


def check_training(old: dict[str, Any] | None, new: dict[str, Any]) -> list[FieldProblem]:
    """The problems that the API server or the operator would find in the training `new`. `old` is
    its current version in the cluster, or None if it is new."""
    spec, found = _parse_object(new, TRAINING)
    if not isinstance(spec, TrainingSpec):
        return found
    found += _check_cross_field(spec)
    found += _check_own_name(spec, new)
    return [*found, *_check_immutable(old, spec)]


def check_site(new: dict[str, Any]) -> list[FieldProblem]:
    """The problems that the API server would find in a FederatedSite."""
    _, found = _parse_object(new, SITE)
    meta = new.get("metadata")
    if isinstance(meta, dict) and meta.get("generateName") and not meta.get("name"):
        message = "is missing; participants name their site by it"
        found.append(FieldProblem("metadata.name", None, message, operator_only=True))
    return found


def parse_consent(
    document: dict[str, Any],
) -> tuple[consent.ConsentSpec | None, list[FieldProblem]]:
    """The spec of a FederatedConsent (None if invalid), and all problems outside its metadata. A
    consent has no spec until the data owner answers the request."""
    wrong_type = list(_check_type(document, CONSENT))
    given = document.get("spec")
    spec, found = _parse_spec({} if given is None else given, CONSENT)
    assert spec is None or isinstance(spec, consent.ConsentSpec)
    return spec, [*wrong_type, *_check_unknown_fields(document), *found]


@dataclasses.dataclass(frozen=True, slots=True)
class ResourceKind:
    """A kind of object that users write. `noun` names it in messages; `schema` is its spec's."""

    name: str
    noun: str
    spec: type[Model]
    schema: Callable[[], openapi.Schema]


TRAINING = ResourceKind(KIND, "training", TrainingSpec, openapi.training_schema)
SITE = ResourceKind(site.KIND, "site", site.SiteSpec, openapi.site_schema)
CONSENT = ResourceKind(consent.KIND, "consent", consent.ConsentSpec, openapi.consent_schema)


def _parse_object(
    document: dict[str, Any], kind: ResourceKind
) -> tuple[Model | None, list[FieldProblem]]:
    """The spec of an object, or None if it is invalid, and the problems found in the object."""
    wrong_type = list(_check_type(document, kind))
    if any(problem.value is not None for problem in wrong_type):
        return None, wrong_type
    spec, found = _parse_spec(document.get("spec"), kind)
    return spec, [*wrong_type, *_check_outside_spec(document, kind), *found]


def _parse_spec(spec: Any, kind: ResourceKind) -> tuple[Model | None, list[FieldProblem]]:
    """The parsed spec, or None if it is invalid, and the problems found in it."""
    if not isinstance(spec, dict):
        fault = "is missing" if spec is None else f"{format_value(spec)} is not a mapping"
        remedy = f"write the fields of the {kind.noun} there"
        return None, [FieldProblem("spec", spec, f"{fault}; {remedy}")]
    schema = kind.schema()
    found = list(_check_duplicates(spec, schema, ("spec",)))
    spec = _coerce_integers(spec, schema)
    try:
        return kind.spec.model_validate(spec, strict=True, by_alias=True, by_name=False), found
    except pydantic.ValidationError as error:
        details = error.errors(include_url=False)
        return None, [*found, *(_from_pydantic(detail, schema) for detail in details)]


def _check_type(document: dict[str, Any], kind: ResourceKind) -> Iterator[FieldProblem]:
    """Check an object's apiVersion and kind."""
    for field, wanted in (("apiVersion", API_VERSION), ("kind", kind.name)):
        given = document.get(field)
        if given is None:
            yield FieldProblem(field, None, f"is missing; write {wanted}")
        elif given != wanted:
            near = None if field == "apiVersion" else messages.closest_match(given, _KINDS)
            remedy = "correct it" if near in (None, wanted) else f"did you mean {near}?"
            yield FieldProblem(field, given, f"{format_value(given)} is not {wanted}; {remedy}")


def _check_outside_spec(document: dict[str, Any], kind: ResourceKind) -> Iterator[FieldProblem]:
    """Check an object's metadata, and look for unknown top-level fields."""
    yield from _check_unknown_fields(document)
    for field, value, message in metadata.check_metadata(document.get("metadata"), kind.noun):
        yield FieldProblem(field, value, message)


def _check_unknown_fields(document: dict[str, Any]) -> Iterator[FieldProblem]:
    for field in document:
        if field not in _TOP_LEVEL_FIELDS:
            yield FieldProblem(
                str(field), field, messages.describe_unknown_field(field, _TOP_LEVEL_FIELDS)
            )


def _check_duplicates(value: Any, schema: openapi.Schema, path: Path) -> Iterator[FieldProblem]:
    """Find duplicates in all lists of a spec whose entries must be unique."""
    if isinstance(value, dict):
        for key, child in value.items():
            if key in schema.get("properties", {}):
                yield from _check_duplicates(child, schema["properties"][key], (*path, key))
    if not isinstance(value, list):
        return
    kind = schema.get("x-kubernetes-list-type")
    first: dict[str, int] = {}
    for index, item in enumerate(value):
        name = item.get("name") if kind == "map" and isinstance(item, dict) else item
        if kind in ("map", "set") and isinstance(name, str):
            before = first.setdefault(name, index)
            if before != index:
                here = (*path, index, "name") if kind == "map" else (*path, index)
                remedy = f"is already used in {format_path((*path, before))}; remove one of them"
                yield FieldProblem(format_path(here), name, f"{format_value(name)} {remedy}")
        yield from _check_duplicates(item, schema.get("items", {}), (*path, index))


def _coerce_integers(value: Any, schema: openapi.Schema) -> Any:
    """Turn 5.0 into 5 where the schema wants a whole number, as the API server does."""
    if isinstance(value, dict):
        properties, others = schema.get("properties", {}), schema.get("additionalProperties")
        known = ((key, child, properties.get(key, others)) for key, child in value.items())
        return {key: _coerce_integers(v, sub) if sub else v for key, v, sub in known}
    if isinstance(value, list) and "items" in schema:
        return [_coerce_integers(item, schema["items"]) for item in value]
    whole = schema.get("type") == "integer" or schema.get("x-kubernetes-int-or-string")
    return int(value) if whole and isinstance(value, float) and value.is_integer() else value


def _from_pydantic(detail: pydantic_core.ErrorDetails, schema: openapi.Schema) -> FieldProblem:
    path: Path = ("spec", *detail["loc"])
    if detail["type"] == "rule":
        path = (*path, *filter(None, detail["ctx"]["field"].split(".")))
        return FieldProblem(format_path(path), detail["input"], detail["ctx"]["message"])
    value = None if detail["type"] == "missing" else detail["input"]
    return FieldProblem(format_path(path), value, messages.describe_error(detail, schema))


def _check_cross_field(spec: TrainingSpec) -> Iterator[FieldProblem]:
    for rule in cross_field.SPEC_RULES:
        if not rule.check(spec):
            value = rule.read_values(spec)[0] if rule.values else None
            yield FieldProblem(f"spec.{rule.field}", value, rule.format_message(spec))
    yield from _check_parameters(spec)
    if spec.recipe is not None:
        own = [one.recipe for one in spec.participants]
        for field, message in (*spec.recipe.check_labels(own), *spec.recipe.check_templates(own)):
            yield FieldProblem(f"spec.{field}", None, message, operator_only=True)
    yield from _check_mounts(spec)
    yield from _check_pod_metadata(spec)
    yield from _check_shared_scratch(spec)
    yield from _check_offer_sizes(spec)


def _check_parameters(spec: TrainingSpec) -> Iterator[FieldProblem]:
    """Check spec.parameters, which a pod gets as JSON in an environment variable."""
    yield from _check_free_form("spec.parameters", spec.parameters)
    yield from _check_free_form("spec.strategy.parameters", spec.strategy.parameters or {})
    if spec.recipe is not None and spec.parameters:
        message = "the recipe does not read them; remove them, and set the fields of spec.recipe"
        yield FieldProblem("spec.parameters", None, message, operator_only=True)
    if spec.fine_tune is not None:
        yield from _check_free_form(_FINE_TUNING, spec.fine_tune.parameters)
        if spec.recipe is not None:
            yield from _check_recipe_fine_tuning(spec, spec.recipe, spec.fine_tune.parameters)
    for name in shared_noise.find_replaced_settings(spec):
        message = "with shared noise, only fineTune would use it, but has its own value; remove it"
        yield FieldProblem(f"spec.recipe.{name}", None, message, operator_only=True)


def _check_recipe_fine_tuning(
    spec: TrainingSpec, recipe: Recipe, given: dict[str, Any]
) -> Iterator[FieldProblem]:
    """Check fineTune.parameters as fields of spec.recipe. They have no schema, so CEL cannot."""

    def report(name: object, message: str) -> FieldProblem:
        field = f"{_FINE_TUNING}.{name}" if name else _FINE_TUNING
        return FieldProblem(field, given.get(str(name)), message, operator_only=True)

    known = recipe_fine_tuning.SETTINGS
    if others := [name for name in given if name not in known]:
        remedy = f"remove it; a recipe's fine-tuning may set only {', '.join(known)}"
        yield from (report(name, f"cannot differ from the training; {remedy}") for name in others)
        return
    schema = TRAINING.schema()
    merged = recipe_fine_tuning.merge_settings(recipe, given)
    try:
        tuned = Recipe.model_validate(
            _coerce_integers(merged, schema["properties"]["recipe"]), strict=True
        )
    except pydantic.ValidationError as error:
        for detail in error.errors(include_url=False):
            problem = _from_pydantic({**detail, "loc": ("recipe", *detail["loc"])}, schema)
            yield report(problem.field.removeprefix("spec.recipe").lstrip("."), problem.message)
        return
    duration, deadline = tuned.duration if "duration" in given else None, spec.quorum.deadline
    if duration and deadline and parse_duration(duration) >= parse_duration(deadline):
        late = "would make every participant late; make it shorter than spec.quorum.deadline"
        yield report("duration", late)


def _check_free_form(field: str, given: dict[str, Any]) -> Iterator[FieldProblem]:
    deep = f"has more than {PARAMETERS_DEPTH} levels of mappings and lists; use fewer"
    try:
        text = json.dumps(given, separators=(",", ":"), default=str, allow_nan=False)
    except ValueError:
        what = "JSON cannot hold NaN, infinity or circular references"
        yield FieldProblem(field, None, f"{what}; use finite numbers, or strings")
        return
    except RecursionError:
        yield FieldProblem(field, None, deep, operator_only=True)
        return
    if (size := len(text)) > PARAMETERS_LIMIT:
        remedy = "put large values into a file of the image or a ConfigMap"
        message = f"has {size} bytes as JSON; the limit is {PARAMETERS_LIMIT}, so {remedy}"
        yield FieldProblem(field, size, message, operator_only=True)
    elif _is_too_deep(given):
        yield FieldProblem(field, None, deep, operator_only=True)


def _is_too_deep(given: dict[str, Any]) -> bool:
    """Whether the parameters are nested deeper than PARAMETERS_DEPTH, checked without recursion."""
    level: list[Any] = [given]
    for _ in range(PARAMETERS_DEPTH):
        inside = [list(it.values()) if isinstance(it, dict) else it for it in level]
        level = [it for some in inside for it in some if isinstance(it, dict | list)]
    return bool(level)


def _check_mounts(spec: TrainingSpec) -> Iterator[FieldProblem]:
    """Find paths that are mounted twice. CEL would compare all pairs for every participant."""
    reported = _find_duplicate_mount(spec.trainer, None)
    if reported:
        yield _duplicate_mount_problem("spec.trainer.volumes", reported)
    for where, party in spec.parties_by_path.items():
        path = _find_duplicate_mount(spec.trainer_for(party), party)
        if path and path != reported:
            field = "trainer.volumes" if party.data is None else "data.mountPath"
            yield _duplicate_mount_problem(f"spec.{where}.{field}", path)


def _find_duplicate_mount(trainer: TrainerFields, participant: Participant | None) -> str | None:
    """The first path at which a participant's pods would mount two volumes."""
    paths = [volume.mount_path.rstrip("/") for volume in trainer.volumes or ()]
    if trainer.shared_memory is not None:
        paths.append(SHARED_MEMORY_PATH)
    if participant is not None and participant.data is not None:
        paths.append(participant.data.mount_path.rstrip("/"))
    return next((path for path in paths if paths.count(path) > 1), None)


def _check_pod_metadata(spec: TrainingSpec) -> Iterator[FieldProblem]:
    """Check the keys of labels and annotations, whose length a schema cannot bound for CEL."""
    for path, trainer in spec.trainers_by_path.items():
        given = {"podLabels": trainer.pod_labels, "podAnnotations": trainer.pod_annotations}
        for field, entries in given.items():
            for message in check_keys(entries):
                yield FieldProblem(f"spec.{path}.{field}", entries, message, operator_only=True)


def _check_shared_scratch(spec: TrainingSpec) -> Iterator[FieldProblem]:
    """Find scratch claims that two participants share. CEL would have to compare all pairs."""
    first: dict[str, int] = {}
    for index, participant in enumerate(spec.participants):
        if participant.scratch is None:
            continue
        claim = participant.scratch.claim_name
        before = first.setdefault(claim, index)
        if before != index:
            remedy = f"is already the scratch volume of participants[{before}]; use another claim"
            field = f"spec.participants[{index}].scratch.claimName"
            yield FieldProblem(field, claim, f"{claim} {remedy}", operator_only=True)


def _check_offer_sizes(spec: TrainingSpec) -> Iterator[FieldProblem]:
    """Find trainers at sites that exceed OFFER_LIMIT. CEL cannot measure the size of JSON."""
    for index, participant in enumerate(spec.participants):
        if participant.site is None:
            continue
        size = len(json.dumps(spec.trainer_for(participant).to_dict(), separators=(",", ":")))
        if size > OFFER_LIMIT:
            remedy = "put large values into a file of the image"
            message = f"its trainer has {size} bytes as JSON; a site gets at most {OFFER_LIMIT}"
            field = f"spec.participants[{index}].site"
            yield FieldProblem(field, size, f"{message}, so {remedy}", operator_only=True)


def _check_own_name(spec: TrainingSpec, document: dict[str, Any]) -> Iterator[FieldProblem]:
    """Check the fields that must not name the training itself, or its exchange volume."""
    meta = document.get("metadata")
    name = meta.get("name") if isinstance(meta, dict) else None
    if name is not None and spec.model.earlier_name == name:
        yield FieldProblem("spec.model.from", name, cross_field.CONTINUES_ITSELF)
    # With only generateName, a new claim is called None-exchange here, which no valid field can
    # name. The API server checks the real name once it has generated it.
    claim = spec.exchange.claim_for(str(name))
    for field in cross_field.find_exchange_mounts(spec, str(name)):
        yield FieldProblem(f"spec.{field}", claim, cross_field.EXCHANGE_MOUNTED.format(claim))
    for field, message in output.find_problems(spec, str(name)):
        yield FieldProblem(field, None, message, operator_only=True)


def _duplicate_mount_problem(field: str, path: str) -> FieldProblem:
    message = f"{path} is mounted twice; give each volume a path of its own"
    return FieldProblem(field, path, message, operator_only=True)


def _check_immutable(old: dict[str, Any] | None, new: TrainingSpec) -> Iterator[FieldProblem]:
    """Report fields that the user changed although they are fixed once a training has started."""
    status = (old or {}).get("status")
    if old is None or not isinstance(status, dict) or status.get("round") is None:
        return
    try:
        before = TrainingSpec.model_validate(old.get("spec"))
    except pydantic.ValidationError:
        # If only an older version of fedtrain accepts the stored spec, every field may change.
        return
    # The rest of the status may come from a later version.
    needed = ("round", "preparedGeneration", "base", "result", "exchangeAccess")
    known = {name: status[name] for name in needed if name in status}
    late = immutability.find_late_corrections(before, new, TrainingStatus.model_validate(known))
    for field, message in (*immutability.find_forbidden_changes(before, new), *late):
        yield FieldProblem(field, None, message, is_fixed=immutability.is_fixed(field, new))
