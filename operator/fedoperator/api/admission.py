"""Find all mistakes in a FederatedTraining or a FederatedSite, and describe each in one sentence.

This module finds everything that the CRD's schema and CEL rules refuse, and mistakes that are too
expensive to find in CEL.
"""

import dataclasses
import json
from collections.abc import Callable, Iterator
from typing import Any

import pydantic
import pydantic_core

from fedoperator.api import (
    API_VERSION,
    changes,
    consent,
    crd,
    metadata,
    round,
    rules,
    sentences,
    site,
)
from fedoperator.api.base import Model
from fedoperator.api.sentences import Path
from fedoperator.api.trainer import TrainerFields
from fedoperator.api.training import KIND, Participant, TrainingSpec

PARAMETERS_LIMIT = 32 * 1024
"""The limit for the size of spec.parameters, in bytes of JSON; a pod gets the parameters in an
environment variable."""

PARAMETERS_DEPTH = 64
"""The limit for nested levels in spec.parameters; every JSON parser can read 64 levels."""

OFFER_LIMIT = 64 * 1024
"""The limit for the size of the trainer that a participant's site gets, in bytes of JSON. The
operator writes the trainer, the parameters and the task into an annotation of a Job; the API server
accepts 256 KiB of annotations."""

_TOP = ("apiVersion", "kind", "metadata", "spec", "status")
_KINDS = (KIND, round.KIND, site.KIND, consent.KIND)


@dataclasses.dataclass(frozen=True, slots=True)
class Problem:
    """One mistake in a FederatedTraining, FederatedSite or FederatedConsent.

    field: the path of the wrong field, as kubectl writes it.
    sentence: what is wrong with the field, and the remedy.
    beyond: whether the CRD's schema and CEL rules cannot find the mistake. The API server then
    accepts the object, and the operator reports the mistake in a condition.
    """

    field: str
    value: object
    sentence: str
    beyond: bool = False

    def __str__(self) -> str:
        return f"{self.field}: {self.sentence}"


def problems(old: dict[str, Any] | None, new: dict[str, Any]) -> list[Problem]:
    """The mistakes for which the API server or the operator would refuse a training; empty if the
    training can run.

    old: the training as it is in the cluster, or None for a new training. `old` and `new` are
    dictionaries, parsed from YAML or JSON.
    """
    spec, found = _parsed(new, TRAINING)
    if not isinstance(spec, TrainingSpec):
        return found
    found += _across(spec)
    found += _exchange_mounted(spec, new)
    return [*found, *_changed(old, spec)]


def site_problems(new: dict[str, Any]) -> list[Problem]:
    """The mistakes for which the API server would refuse a FederatedSite; empty if there are
    none."""
    _, found = _parsed(new, SITE)
    about = new.get("metadata")
    if isinstance(about, dict) and about.get("generateName") and not about.get("name"):
        sentence = "is missing; participants name their site by it"
        found.append(Problem("metadata.name", None, sentence, beyond=True))
    return found


def consent_in(document: dict[str, Any]) -> tuple[consent.ConsentSpec | None, list[Problem]]:
    """The spec of a FederatedConsent, or None if the spec is invalid, and all mistakes outside the
    object's metadata. A FederatedConsent has no spec until the owner of the data answers the
    request."""
    foreign = list(_foreign(document, CONSENT))
    given = document.get("spec")
    spec, found = _parsed_spec({} if given is None else given, CONSENT)
    assert spec is None or isinstance(spec, consent.ConsentSpec)
    return spec, [*foreign, *_unknown(document), *found]


@dataclasses.dataclass(frozen=True, slots=True)
class ResourceKind:
    """A kind of Kubernetes object that users write, such as FederatedTraining. what: the name of
    the kind in error messages. schema: a function that returns the schema of the object's spec."""

    name: str
    what: str
    spec: type[Model]
    schema: Callable[[], crd.Schema]


TRAINING = ResourceKind(KIND, "training", TrainingSpec, crd.spec_schema)
SITE = ResourceKind(site.KIND, "site", site.SiteSpec, crd.site_schema)
CONSENT = ResourceKind(consent.KIND, "consent", consent.ConsentSpec, crd.consent_schema)


def _parsed(document: dict[str, Any], kind: ResourceKind) -> tuple[Model | None, list[Problem]]:
    """The spec of an object, or None if it is invalid, and the problems found in the object."""
    foreign = list(_foreign(document, kind))
    if any(problem.value is not None for problem in foreign):
        return None, foreign
    spec, found = _parsed_spec(document.get("spec"), kind)
    return spec, [*foreign, *_around(document, kind), *found]


def _parsed_spec(spec: Any, kind: ResourceKind) -> tuple[Model | None, list[Problem]]:
    """The parsed spec, or None if the spec is invalid, and the mistakes found in the spec."""
    if not isinstance(spec, dict):
        fault = "is missing" if spec is None else f"{sentences.shown(spec)} is not a mapping"
        remedy = f"write the fields of the {kind.what} there"
        return None, [Problem("spec", spec, f"{fault}; {remedy}")]
    schema = kind.schema()
    found = list(_duplicates(spec, schema, ("spec",)))
    spec = _with_whole_numbers(spec, schema)
    try:
        return kind.spec.model_validate(spec, strict=True, by_alias=True, by_name=False), found
    except pydantic.ValidationError as error:
        details = error.errors(include_url=False)
        return None, [*found, *(_from_pydantic(detail, schema) for detail in details)]


def _foreign(document: dict[str, Any], kind: ResourceKind) -> Iterator[Problem]:
    """Find mistakes in an object's apiVersion and kind. If apiVersion or kind is wrong, `_parsed`
    does not check the spec."""
    for field, wanted in (("apiVersion", API_VERSION), ("kind", kind.name)):
        given = document.get(field)
        if given is None:
            yield Problem(field, None, f"is missing; write {wanted}")
        elif given != wanted:
            near = None if field == "apiVersion" else sentences.meant(given, _KINDS)
            remedy = "correct it" if near in (None, wanted) else f"did you mean {near}?"
            yield Problem(field, given, f"{sentences.shown(given)} is not {wanted}; {remedy}")


def _around(document: dict[str, Any], kind: ResourceKind) -> Iterator[Problem]:
    """Find an object's mistakes outside its spec: unknown fields, and mistakes in the metadata."""
    yield from _unknown(document)
    for field, value, sentence in metadata.found(document.get("metadata"), kind.what):
        yield Problem(field, value, sentence)


def _unknown(document: dict[str, Any]) -> Iterator[Problem]:
    for field in document:
        if field not in _TOP:
            yield Problem(str(field), field, sentences.unknown(field, _TOP))


def _duplicates(value: Any, schema: crd.Schema, path: Path) -> Iterator[Problem]:
    """Find duplicates in all lists of a spec whose entries must be unique."""
    if isinstance(value, dict):
        for key, child in value.items():
            if key in schema.get("properties", {}):
                yield from _duplicates(child, schema["properties"][key], (*path, key))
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
                remedy = (
                    f"is given in {sentences.spelled((*path, before))} already; remove one of them"
                )
                yield Problem(sentences.spelled(here), name, f"{sentences.shown(name)} {remedy}")
        yield from _duplicates(item, schema.get("items", {}), (*path, index))


def _with_whole_numbers(value: Any, schema: crd.Schema) -> Any:
    """Turn 5.0 into 5 where the schema wants a whole number, as the API server does."""
    if isinstance(value, dict):
        properties, others = schema.get("properties", {}), schema.get("additionalProperties")
        known = ((key, child, properties.get(key, others)) for key, child in value.items())
        return {key: _with_whole_numbers(v, of) if of else v for key, v, of in known}
    if isinstance(value, list) and "items" in schema:
        return [_with_whole_numbers(item, schema["items"]) for item in value]
    whole = schema.get("type") == "integer" or schema.get("x-kubernetes-int-or-string")
    return int(value) if whole and isinstance(value, float) and value.is_integer() else value


def _from_pydantic(detail: pydantic_core.ErrorDetails, schema: crd.Schema) -> Problem:
    path: Path = ("spec", *detail["loc"])
    if detail["type"] == "rule":
        path = (*path, *filter(None, detail["ctx"]["field"].split(".")))
        return Problem(sentences.spelled(path), detail["input"], detail["ctx"]["sentence"])
    value = None if detail["type"] == "missing" else detail["input"]
    return Problem(sentences.spelled(path), value, sentences.of(detail, schema))


def _across(spec: TrainingSpec) -> Iterator[Problem]:
    for rule in rules.SPEC:
        if not rule.holds(spec):
            value = rule.values[0][1](spec) if rule.values else None
            yield Problem(f"spec.{rule.field}", value, rule.sentence(spec))
    yield from _parameters(spec)
    yield from _mounts(spec)
    yield from _shared_scratch(spec)
    yield from _large_offers(spec)


def _parameters(spec: TrainingSpec) -> Iterator[Problem]:
    """Find mistakes in spec.parameters, which a pod gets as JSON in an environment variable."""
    yield from _free("spec.parameters", spec.parameters)
    if spec.recipe is not None and spec.parameters:
        sentence = "the recipe does not read them; remove them, and set the fields of spec.recipe"
        yield Problem("spec.parameters", None, sentence, beyond=True)
    if spec.fine_tune is not None:
        yield from _free("spec.personalization.fineTune.parameters", spec.fine_tune.parameters)


def _free(field: str, given: dict[str, Any]) -> Iterator[Problem]:
    deep = f"has more than {PARAMETERS_DEPTH} levels of mappings and lists; use fewer"
    try:
        text = json.dumps(given, separators=(",", ":"), default=str, allow_nan=False)
    except ValueError:
        what = "JSON has no NaN, no infinity and no value that contains itself"
        yield Problem(field, None, f"{what}; use finite numbers, or text in quotes")
        return
    except RecursionError:
        yield Problem(field, None, deep, beyond=True)
        return
    if (size := len(text)) > PARAMETERS_LIMIT:
        remedy = "put large values into a file of the image or a ConfigMap"
        sentence = f"has {size} bytes as JSON; the limit is {PARAMETERS_LIMIT}, so {remedy}"
        yield Problem(field, size, sentence, beyond=True)
    elif _is_deep(given):
        yield Problem(field, None, deep, beyond=True)


def _is_deep(given: dict[str, Any]) -> bool:
    """Whether mappings and lists in the parameters are nested deeper than PARAMETERS_DEPTH levels,
    checked without recursion."""
    level: list[Any] = [given]
    for _ in range(PARAMETERS_DEPTH):
        inside = [list(it.values()) if isinstance(it, dict) else it for it in level]
        level = [it for some in inside for it in some if isinstance(it, dict | list)]
    return bool(level)


def _mounts(spec: TrainingSpec) -> Iterator[Problem]:
    """Report paths at which a pod would mount two volumes. Python checks the paths, because a CEL
    rule would compare all pairs of mounts for every participant."""
    reported = _shared_path(spec.trainer, None)
    if reported:
        yield _mounted_twice("spec.trainer.volumes", reported)
    for index, participant in enumerate(spec.participants):
        path = _shared_path(spec.trainer_of(participant), participant)
        if path and path != reported:
            field = "trainer.volumes" if participant.data is None else "data.mountPath"
            yield _mounted_twice(f"spec.participants[{index}].{field}", path)
    evaluator = spec.evaluator
    if evaluator is not None:
        path = _shared_path(spec.trainer_of(spec.parties[-1]), spec.parties[-1])
        if path and path != reported:
            field = "trainer.volumes" if evaluator.data is None else "data.mountPath"
            yield _mounted_twice(f"spec.evaluation.evaluator.{field}", path)


def _shared_path(trainer: TrainerFields, participant: Participant | None) -> str | None:
    """The first path at which a participant's pods would mount two volumes."""
    paths = [volume.mount_path.rstrip("/") for volume in trainer.volumes or ()]
    if trainer.shared_memory is not None:
        paths.append("/dev/shm")  # noqa: S108 - a path in the pod, not on this machine
    if participant is not None and participant.data is not None:
        paths.append(participant.data.mount_path.rstrip("/"))
    return next((path for path in paths if paths.count(path) > 1), None)


def _shared_scratch(spec: TrainingSpec) -> Iterator[Problem]:
    """Report PersistentVolumeClaims that two participants use as scratch volume. Python checks the
    claims, because a CEL rule would compare all pairs of participants."""
    first: dict[str, int] = {}
    for index, participant in enumerate(spec.participants):
        if participant.scratch is None:
            continue
        claim = participant.scratch.claim_name
        before = first.setdefault(claim, index)
        if before != index:
            remedy = f"is the scratch of participants[{before}] already; use another claim"
            field = f"spec.participants[{index}].scratch.claimName"
            yield Problem(field, claim, f"{claim} {remedy}", beyond=True)


def _large_offers(spec: TrainingSpec) -> Iterator[Problem]:
    """Report participants at sites whose trainer is larger than OFFER_LIMIT. CEL cannot measure the
    size of JSON."""
    for index, participant in enumerate(spec.participants):
        if participant.site is None:
            continue
        size = len(json.dumps(spec.trainer_of(participant).to_dict(), separators=(",", ":")))
        if size > OFFER_LIMIT:
            remedy = "put large values into a file of the image"
            sentence = f"its trainer has {size} bytes as JSON; a site gets at most {OFFER_LIMIT}"
            field = f"spec.participants[{index}].site"
            yield Problem(field, size, f"{sentence}, so {remedy}", beyond=True)


def _exchange_mounted(spec: TrainingSpec, document: dict[str, Any]) -> Iterator[Problem]:
    about = document.get("metadata")
    name = about.get("name") if isinstance(about, dict) else None
    # If metadata has only generateName and the exchange volume is new, `claim` is None-exchange. No
    # field of the spec can contain None-exchange, which is an invalid name. The API server
    # generates the training's name, and then checks itself that no other field names the exchange
    # volume's claim.
    claim = spec.exchange.claim_of(str(name))
    for field in rules.exchange_mounts(spec, str(name)):
        yield Problem(f"spec.{field}", claim, rules.EXCHANGE_MOUNTED.format(claim))


def _mounted_twice(field: str, path: str) -> Problem:
    sentence = f"{path} is mounted twice; give each volume a path of its own"
    return Problem(field, path, sentence, beyond=True)


def _changed(old: dict[str, Any] | None, new: TrainingSpec) -> Iterator[Problem]:
    """Report fields that the user changed although they are fixed once a training has started."""
    status = (old or {}).get("status")
    if old is None or not isinstance(status, dict) or status.get("round") is None:
        return
    try:
        before = TrainingSpec.model_validate(old.get("spec"))
    except pydantic.ValidationError:
        # If only an older version of fedtrain accepts the stored spec, the user may change every
        # field.
        return
    for field, sentence in changes.refused(before, new):
        yield Problem(field, None, sentence)
