"""Checks a coordinator's request against the data owner's consent.

A task starts only if the consent covers every field of its offer. Unknown fields are rejected, so a
later version of the offer cannot bring in anything that no owner has allowed.
"""

import dataclasses
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Self, get_args

import pydantic

from fedoperator.api import API_VERSION, accelerators, openapi
from fedoperator.api.consent import KIND, ConsentSpec
from fedoperator.api.consent_permissions import (
    HubBaseModel,
    Permissions,
    RoleName,
    SharedNoise,
    TaskLimits,
    TensorNames,
)
from fedoperator.api.consent_status import BLOCKERS_LIMIT, Blocker, ConsentStatus, SentCounters
from fedoperator.api.field_types import parse_quantity
from fedoperator.api.privacy import Budget
from fedoperator.api.trainer import Resources, TrainerFields, processes_per_node
from fedoperator.api.validation import messages, validate
from fedoperator.api.validation.validate import FieldProblem
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.sites.records.consent import blockers
from fedoperator.sites.records.consent.blockers import Reason
from fedoperator.sites.records.consent.recipe_command import RecipeCommand
from fedtrain.contract import ParticipantTask

NO_REQUESTS = "none yet; a site is asked once its agent is connected and the training has begun"
"""What an owner is told instead of an empty list of requests."""

CHECKED_FIELDS = frozenset(
    {"task.training", "task.participant", "task.uid", "task.role", "task.parameters"}
    | {"task.include", "task.exclude", "task.budget", "task.shared_noise", "task.roster"}
    | {"trainer.image", "trainer.command", "trainer.args", "trainer.env"}
    | {"trainer.resources", "trainer.nodes", "trainer.processes_per_node"}
)
"""The fields of an offer that a consent must cover."""

UNCHECKED_FIELDS = frozenset(
    {"task.round", "task.attempt", "task.model", "task.output", "task.seed", "task.deadline"}
    | {"task.base", "task.adapters", "task.strategy", "task.proximal", "task.pull"}
    | {"task.optimizer_state", "task.codec", "task.unit", "task.sealing", "task.probe"}
    | {"trainer.hang_timeout", "trainer.termination_grace_period_seconds"}
)
"""Fields that may have any value. They set the model, algorithm and time limits of a round, but
neither the command nor the tensors that leave the site. The participant checks task.sealing against
its roster before it trains, and task.base is the digest of the base model that the consent
covers."""

UNLIMITED_BY_DEFAULT = frozenset({"cpu", "memory", "ephemeral-storage"})
"""Resources of which a pod without a limit may use any amount, as in Kubernetes."""

_RECIPE_LENGTHS = frozenset({"steps", "epochs", "seconds"})
"""Three ways to tell a recipe how long to train, of which a fine-tuning may use another. Since a
parameter may have any value, a consent that names one of them has allowed as much as the others."""

_MAX_VALUE_LENGTH = 300
"""Maximum length of a field's value in a blocker, in characters; a longer value is cut."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Consent:
    """A FederatedConsent, from a cluster or a file. name: TRAINING.PARTICIPANT."""

    name: str
    spec: ConsentSpec = field(default_factory=ConsentSpec)
    status: ConsentStatus = field(default_factory=ConsentStatus)

    def to_object(self) -> dict[str, Any]:
        """The object for a YAML file, with only the fields that the owner or the agent has set."""
        spec, status = (
            part.model_dump(mode="json", by_alias=True, exclude_unset=True, exclude_none=True)
            for part in (self.spec, self.status)
        )
        about = {"apiVersion": API_VERSION, "kind": KIND, "metadata": {"name": self.name}}
        return {**about, "spec": spec, "status": status}

    def has_answer_of(self, other: Consent) -> bool:
        """Whether the specs differ at most in fields that answer no question."""
        ignored = {"check", "accepted_roster", "author"}
        first, second = (one.spec.model_dump(exclude=ignored) for one in (self, other))
        return first == second

    @property
    def is_refused(self) -> bool:
        """Whether the owner refuses the last training that has asked."""
        return self.status.asked is not None and self.spec.refuse == self.status.asked.training

    @property
    def is_withdrawn(self) -> bool:
        """Whether the owner refuses a training after the agent has seen their consent to it."""
        allowed = self.status.allowed
        return self.is_refused and allowed is not None and allowed.training == self.spec.refuse

    def with_request(self, offer: Offer, now: datetime, found: Sequence[Blocker]) -> Self:
        """Record the offer, and what blocks it, in the status. Raises InvalidOffer."""
        requested = build_request(offer)
        allow, state = self.spec.allow, "Asked" if found else "Allowed"
        if self.spec.refuse == requested.training:
            state = "Refused"
        elif allow is not None and allow.training == requested.training and is_expired(allow, now):
            state = "Over"
        changes: dict[str, object] = {
            "asked": requested,
            "state": state,
            "blockers": list(found[:BLOCKERS_LIMIT]),
            "refusals": blockers.list_lines(found)[:BLOCKERS_LIMIT],
        }
        if (sent := self._current_counters()) != self.status.sent:
            changes["sent"] = sent
        return self.with_status(**changes)

    def with_status(self, **fields: object) -> Self:
        return dataclasses.replace(self, status=self.status.replace(**fields))

    def status_after_upload(self, size: int, now: datetime) -> ConsentStatus:
        """The status after another output, of `size` bytes, has left the site."""
        old, allow = self._current_counters(), self.spec.allow
        uid = old.training if allow is None else allow.training
        sent = old.replace(training=uid, updates=old.updates + 1, bytes=old.bytes + size, last=now)
        return self.status.model_copy(update={"sent": sent})

    def _current_counters(self) -> SentCounters:
        """The counters of the training that the owner allows. A mere request does not reset them,
        or a coordinator could do so at will."""
        sent, allow = self.status.sent, self.spec.allow
        if allow is None or sent.training in (None, allow.training):
            return sent
        earlier = (sent.earlier or 0) + sent.updates
        return SentCounters(training=allow.training, updates=0, bytes=0, earlier=earlier)


def parse_consent(name: str, document: dict[str, Any]) -> tuple[Consent, list[FieldProblem]]:
    """Parse a FederatedConsent and list its problems. An invalid consent allows nothing."""
    spec, problems = validate.parse_consent(document)
    if spec is None or problems:
        return Consent(name=name), problems
    try:
        status = ConsentStatus.model_validate(document.get("status") or {})
    except pydantic.ValidationError:  # another version wrote the status; the agent replaces it
        old = document["status"]
        mark = old.get("log") if isinstance(old, dict) else None
        kept = mark[:100] if isinstance(mark, str) else None
        status = ConsentStatus(sent=_read_sent(old), log=kept)
    return Consent(name=name, spec=spec, status=_complete_status(status)), []


def _complete_status(status: ConsentStatus) -> ConsentStatus:
    """Counters that name no training are those of the one that has asked.

    A spec is never completed, because the audit log would take that for an edit.
    """
    sent, asked = status.sent, status.asked
    if not sent.updates or sent.training is not None or asked is None:
        return status
    return status.replace(sent=sent.replace(training=asked.training))


def _read_sent(status: Any) -> SentCounters:
    """The counters of a status whose other fields cannot be read."""
    try:
        return SentCounters.model_validate(status["sent"])
    except pydantic.ValidationError, KeyError, TypeError:
        return SentCounters()


def consent_name(offer: Offer) -> str:
    """Name of the consent that the offer needs; each participant of a training has its own."""
    return f"{offer.task.training}.{offer.task.participant}"


def build_request(offer: Offer) -> Permissions:
    """The spec.allow that covers exactly this offer, in every role. Raises InvalidOffer.

    A training needs a participant in several roles, such as Train and Evaluate. The owner allows
    them all with one answer, and can remove some from spec.allow.
    """
    task, trainer = offer.task, offer.trainer
    patterns = {"include": task.include, "exclude": task.exclude}
    fields: dict[str, Any] = {
        "training": task.uid,
        "image": trainer.image,
        "command": trainer.command or [],
        "args": trainer.args or [],
        "env": {variable.name: variable.value or "" for variable in trainer.env or []},
        "base": offer.base,
        "roles": list(get_args(RoleName)),
        "parameters": sorted(task.parameters),
        "tensors": {name: given for name, given in patterns.items() if given} or None,
        "budget": task.budget and {name: task.budget.get(name) for name in Budget.model_fields},
        "sharedNoise": _request_shared_noise(task),
        "roster": task.roster,
        "most": {
            "nodes": trainer.nodes or 1,
            "processesPerNode": processes_per_node(trainer),
            "resources": _limits(trainer),
        },
    }
    try:
        return Permissions.model_validate(fields)
    except pydantic.ValidationError as error:
        first = error.errors(include_url=False)[0]
        schema = openapi.consent_schema()["properties"]["allow"]
        message = f"{messages.format_path(first['loc'])}: {messages.describe_error(first, schema)}"
        raise InvalidOffer(message[:2000]) from error


def _request_shared_noise(task: ParticipantTask) -> dict[str, object] | None:
    if task.shared_noise is None:
        return None
    if task.budget is None or task.roster is None:
        raise InvalidOffer("sharedNoise: it needs a privacy budget and a roster with key holders")
    if unknown := sorted(set(task.shared_noise) - {"rate"}):
        message = f"sharedNoise: this agent does not know {unknown[0]!r:.60}; update it"
        raise InvalidOffer(message, "AgentTooOld")
    return {"sampleRate": task.shared_noise.get("rate"), "rounds": task.budget["rounds"]}


def find_blockers(consent: Consent, offer: Offer, now: datetime) -> list[Blocker]:
    """A blocker for each field of the offer that the consent does not cover."""
    allow = consent.spec.allow
    if consent.spec.refuse == offer.task.uid:
        return [blockers.build(Reason.REFUSED, "the data owner has refused this training")]
    if allow is None:
        return [blockers.UNANSWERED]
    try:
        requested = build_request(offer)
    except InvalidOffer as invalid:
        return [blockers.build(Reason.INVALID_REQUEST, str(invalid))]
    unknown = [f"{name}: a consent cannot allow this field" for name in _list_unknown_fields(offer)]
    differences = [
        *_check_command(allow, requested),
        *_check_base_model(allow.base, requested.base),
        *_check_outputs(allow, offer),
        *_check_budget(allow.budget, requested.budget),
        *_check_shared_noise(allow, requested.shared_noise),
        *(() if allow.roster is None else _check_equal("roster", requested.roster, allow.roster)),
        *_check_resources(allow.most, requested.most),
    ]
    found = [
        *(blockers.build(Reason.INVALID_REQUEST, message) for message in unknown),
        *_check_scope(consent.name, allow, offer, now),
        *(blockers.build(Reason.NOT_COVERED, message) for message in differences),
    ]
    return found[:BLOCKERS_LIMIT]


def _list_unknown_fields(offer: Offer) -> list[str]:
    """The fields of the offer that this module does not know, so that no consent can cover them."""
    task = {f"task.{one.name}" for one in dataclasses.fields(offer.task)}
    trainer = {f"trainer.{name}" for name, value in offer.trainer if value is not None}
    return sorted((task | trainer) - CHECKED_FIELDS - UNCHECKED_FIELDS)


def _check_scope(name: str, allow: Permissions, offer: Offer, now: datetime) -> Iterator[Blocker]:
    """Check that the consent `name` is for this participant, this training and this time."""
    if (requested := consent_name(offer)) != name:
        message = f"participant: the request is for {requested}, not {name}"
        yield blockers.build(Reason.INVALID_REQUEST, message)
    if allow.training != offer.task.uid:
        message = "this is a new training of the same name, so it needs a new consent"
        yield blockers.build(Reason.NEW_TRAINING, message)
    if is_expired(allow, now):
        message = f"until: the consent expired at {allow.until:%Y-%m-%d %H:%M %Z}"
        yield blockers.build(Reason.EXPIRED, message)


def is_expired(allow: Permissions, now: datetime) -> bool:
    return allow.until is not None and now >= allow.until


def _check_command(allow: Permissions, requested: Permissions) -> Iterator[str]:
    for name in ("image", "command", "args"):
        yield from _check_equal(name, getattr(requested, name), getattr(allow, name))
    for name in sorted(requested.env.keys() | allow.env.keys()):
        yield from _check_equal(f"env.{name}", requested.env.get(name), allow.env.get(name))


def _check_base_model(allowed: HubBaseModel | None, wanted: HubBaseModel | None) -> Iterator[str]:
    if allowed is None or wanted is None:
        yield from _check_equal("base", wanted and wanted.hub, allowed and allowed.hub)
        return
    for name in ("hub", "commit", "digest"):
        yield from _check_equal(f"base.{name}", getattr(wanted, name), getattr(allowed, name))
    if wanted.size > allowed.size:
        yield _exceeds("base.size", wanted.size, allowed.size)


def _check_equal(name: str, requested: object, allowed: object) -> Iterator[str]:
    if requested != allowed:
        yield _exceeds(name, _format_value(requested), _format_value(allowed))


def _exceeds(name: str, requested: object, allowed: object) -> str:
    return f"{name}: the request has {requested}, but the consent allows {allowed}"


def _check_outputs(allow: Permissions, offer: Offer) -> Iterator[str]:
    role = offer.task.role.capitalize()
    if role not in allow.roles:
        yield f"roles: the request is for {role}, not {' or '.join(allow.roles)}"
    named = set(allow.parameters)
    if named & _RECIPE_LENGTHS and RecipeCommand.parse(allow) is not None:
        named |= _RECIPE_LENGTHS
    if more := sorted(set(offer.task.parameters) - named):
        yield f"parameters: the consent does not name {_format_value(more)}"
    tensors = allow.tensors or TensorNames()
    if missing := sorted(set(tensors.exclude or ()) - set(offer.task.exclude)):
        yield f"tensors.exclude: the request does not exclude {_format_value(missing)}"
    included = set(offer.task.include or ("*",))
    if tensors.include is not None and (more := sorted(included - set(tensors.include))):
        yield f"tensors.include: the consent does not name {_format_value(more)}"


def _check_budget(allowed: Budget | None, requested: Budget | None) -> Iterator[str]:
    if allowed is None:
        return
    if requested is None:
        yield _exceeds("budget", "none", _format_value(allowed.to_dict()))
        return
    for name in Budget.model_fields:
        value, largest = getattr(requested, name), getattr(allowed, name)
        if value > largest:
            yield _exceeds(f"budget.{name}", f"{value:g}", f"{largest:g}")


def _check_shared_noise(allow: Permissions, requested: SharedNoise | None) -> Iterator[str]:
    allowed = allow.shared_noise
    if allowed is None or requested is None:
        wanted, given = ("shared noise" if one else "local noise" for one in (requested, allowed))
        if wanted != given:
            yield _exceeds("sharedNoise", wanted, f"only {given}")
        return
    yield from _check_equal("sharedNoise.sampleRate", requested.sample_rate, allowed.sample_rate)
    yield from _check_equal("sharedNoise.rounds", requested.rounds, allowed.rounds)
    for name in ("budget", "roster"):  # otherwise the coordinator would choose the share
        if getattr(allow, name) is None:
            yield f"{name}: a consent to shared noise must name it"


def _check_resources(allowed: TaskLimits, requested: TaskLimits) -> Iterator[str]:
    if requested.nodes > allowed.nodes:
        yield _exceeds("nodes", requested.nodes, allowed.nodes)
    ranks, most = (_count_ranks(one) for one in (requested, allowed))
    if ranks > most:
        yield _exceeds("processesPerNode", ranks, most)
    for name in sorted(requested.resources.keys() | allowed.resources.keys()):
        limit, largest = requested.resources.get(name), allowed.resources.get(name)
        if limit is None:
            if name in UNLIMITED_BY_DEFAULT:
                yield _exceeds(f"resources.{name}", "no limit", largest)
        elif largest is None:
            if name not in UNLIMITED_BY_DEFAULT:
                yield f"resources.{name}: the request has {limit}, but the consent does not name it"
        elif parse_quantity(limit) > parse_quantity(largest):
            yield _exceeds(f"resources.{name}", limit, largest)


def _count_ranks(most: TaskLimits) -> int:
    """The ranks that limits allow. Without a number, any extended resource may give one."""
    return most.processes_per_node or max(
        accelerators.count_accelerators(most.resources),
        accelerators.count_ranks_before_0_3(most.resources),
    )


def _limits(trainer: TrainerFields) -> dict[str, Any]:
    """The resource limits of a participant's pod. A pod gets an extended resource, such as a GPU,
    also by a request."""
    resources = trainer.resources or Resources()
    asked = {n: v for n, v in (resources.requests or {}).items() if n not in UNLIMITED_BY_DEFAULT}
    return {**asked, **(resources.limits or {})}


def _format_value(value: object) -> str:
    text = "nothing" if value is None else json.dumps(value, ensure_ascii=False)
    return text if len(text) <= _MAX_VALUE_LENGTH else f"{text[: _MAX_VALUE_LENGTH - 3]}..."
