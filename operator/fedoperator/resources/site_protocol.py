"""The work of a participant at a site: what the coordinator offers, and what the site reports.

The coordinator stores its offer in an annotation of a remote Job, or in a file of `fedtrain run
--listen`. The site's agent trusts nothing in an offer: `Offer.from_document` checks everything that
becomes a path, a command or a variable at the site.
"""

import dataclasses
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Self

import pydantic

from fedoperator.api.base import NAME_LIMIT, NAME_PATTERN, UID_PATTERN
from fedoperator.api.consent import HubBaseModel
from fedoperator.api.privacy import Budget
from fedoperator.api.site import SENT_TRAINER_FIELDS
from fedoperator.api.trainer import TrainerFields
from fedoperator.rounds.observed import AttemptKey
from fedoperator.rounds.workloads import Workload, workload_name
from fedtrain import contract
from fedtrain.contract import Exit, ParticipantTask, Role

VERSION = 1
"""Version of the format of offers. An agent that does not know an offer's version waits with the
reason AgentTooOld."""

VERSION_WITH_BASE = 2
"""Version of the offers that name a base model. Older agents would ignore that field, and start the
script without the model."""

_OUTPUT_FOLDERS = {
    Role.INIT: lambda task: contract.global_folder(task.round, task.attempt),
    Role.TRAIN: lambda task: contract.update_folder(task.participant, task.round, task.attempt),
    Role.EVALUATE: lambda task: contract.evaluation_folder(
        task.participant, task.round, task.attempt
    ),
    Role.PERSONALIZE: lambda task: contract.personalization_folder(
        task.participant, task.round, task.attempt
    ),
    Role.ALONE: lambda task: contract.alone_folder(task.participant, task.round, task.attempt),
    Role.OPEN: lambda task: contract.opening_folder(task.participant, task.round, task.attempt),
}
# Settings such as `sealing` only have to be mappings here, and must reach the trainer unchanged: it
# may be newer than this agent, and participants sign the task.
_FIELD_TYPES: dict[str, Any] = {
    field.name: field.type for field in dataclasses.fields(ParticipantTask)
}
_FIELD_TYPES |= dict.fromkeys(("codec", "adapters", "budget", "sealing"), Mapping[str, Any] | None)
_TASK_ADAPTER: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(
    dataclasses.make_dataclass("Task", _FIELD_TYPES.items())
)
_MODEL_PATH = re.compile(r"global/[0-9]{1,9}/[0-9]{1,9}")
_UPDATE_SET_PATH = re.compile(rf"global/[0-9]{{1,9}}/{contract.GATHERED_LABEL}[0-9]{{1,9}}")
_DIGEST = re.compile(r"(sha256|blake3):[0-9a-f]{64}(\+(sha256|blake3):[0-9a-f]{64})?")


class InvalidOffer(ValueError):
    """An offer that a site's agent refuses, because the offer is invalid or has an unknown version.
    reason: a CamelCase word for the cause; the error's text is one sentence."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer:
    """One task that a participant's site is asked to do, and the trainer that does the task.

    base: the base model from the hub, whose size is 0 until the gateway has measured its files.
    needs_copy: whether the base model is on a claim instead, so that the site needs its own copy.
    """

    task: ParticipantTask
    trainer: TrainerFields
    base: HubBaseModel | None = None
    needs_copy: bool = False

    @classmethod
    def from_workload(cls, workload: Workload) -> Self:
        """The offer for the workload of a participant with a site."""
        task, trainer = workload.task, workload.trainer
        assert isinstance(task, ParticipantTask)
        assert trainer is not None
        given = {name: getattr(trainer, name) for name in SENT_TRAINER_FIELDS}
        kept = TrainerFields(**{name: value for name, value in given.items() if value is not None})
        training = workload.training
        if (fetched := training.status.base) is None:
            return cls(task=task, trainer=kept, needs_copy=training.spec.model.base is not None)
        base = HubBaseModel(hub=fetched.hub, commit=fetched.commit, digest=fetched.digest, size=0)
        return cls(task=dataclasses.replace(task, base=base.digest), trainer=kept, base=base)

    @property
    def key(self) -> AttemptKey:
        task = self.task
        return AttemptKey(task.role, task.round, task.participant, task.attempt)

    @property
    def workload_name(self) -> str:
        return workload_name(self.task.training, self.key)

    @property
    def id(self) -> str:
        """The name of the work in requests to the gateway, unique among all trainings."""
        return f"{self.task.uid}.{self.workload_name}"

    @property
    def input_path(self) -> str | None:
        """The folder on the exchange that the task reads, or None if the task makes the initial
        model. A key holder's task reads a set of updates, and every other task a global model."""
        return input_path(self.task)

    @property
    def receipt_name(self) -> str:
        """Name of the file that the site sends last; the gateway publishes the output when this
        file arrives."""
        is_model = self.task.role is Role.INIT
        return contract.MANIFEST_FILE if is_model else contract.RECEIPT_FILE

    def to_document(self) -> dict[str, Any]:
        document = {
            "version": VERSION,
            "task": contract.encode_task(self.task),
            "trainer": self.trainer.to_dict(),
        }
        if self.base is not None:
            document |= {"version": VERSION_WITH_BASE, "base": self.base.to_dict()}
        return {**document, "needsCopy": True} if self.needs_copy else document

    @classmethod
    def from_document(cls, document: Any) -> Self:
        """Read an offer from a coordinator that the site does not trust. Raises Unfit."""
        if not isinstance(document, Mapping):
            raise InvalidOffer("OfferInvalid", "the offer is not a mapping")
        if document.get("version") not in (VERSION, VERSION_WITH_BASE):
            version, newest = str(document.get("version"))[:20], VERSION_WITH_BASE
            message = f"the offer has version {version}, and this agent reads {newest}; update it"
            raise InvalidOffer("AgentTooOld", message)
        try:
            task = contract.decode_task(str(document["task"]))
            trainer = TrainerFields.model_validate(document["trainer"])
            base = HubBaseModel.model_validate(document["base"]) if "base" in document else None
        except (KeyError, TypeError, ValueError, RecursionError) as error:
            text = str(error)
            if isinstance(error, pydantic.ValidationError):
                text = error.errors()[0]["msg"]
            raise InvalidOffer("OfferInvalid", f"the offer is invalid: {text[:300]}") from error
        if not isinstance(task, ParticipantTask):
            raise InvalidOffer("OfferInvalid", "the offer is no task of a participant")
        task = _validate_types(task)
        _check_task(task)
        _check_trainer(trainer)
        if base is not None and task.base != base.digest:
            raise InvalidOffer(
                "OfferInvalid", "base: the task has another digest than the base model"
            )
        needs_copy = base is None and (task.base is not None or bool(document.get("needsCopy")))
        return cls(task=task, trainer=trainer, base=base, needs_copy=needs_copy)


def input_path(task: ParticipantTask) -> str | None:
    """The folder on the exchange that a task reads; see `Offer.input_path`."""
    if task.role is Role.OPEN and task.sealing is not None:
        return str(task.sealing["gathered"])
    return None if task.model is None else task.model.path


def _validate_types(task: ParticipantTask) -> ParticipantTask:
    """The task with each value checked against the type of its field, because
    `contract.decode_task` accepts any JSON values. Raises Unfit."""
    fields = {field.name: getattr(task, field.name) for field in dataclasses.fields(task)}
    try:
        return ParticipantTask(**vars(_TASK_ADAPTER.validate_python(fields)))
    except pydantic.ValidationError as error:
        first = error.errors()[0]
        where = ".".join(map(str, first["loc"]))
        raise InvalidOffer("OfferInvalid", f"{where}: {first['msg']}"[:300]) from error


def _check_task(task: ParticipantTask) -> None:
    """Refuse a task with names, numbers, paths or digests that fedtrain itself never writes. Raises
    Unfit."""
    for field, name in (("training", task.training), ("participant", task.participant)):
        if not _matches(name, NAME_PATTERN) or len(name) > NAME_LIMIT:
            raise InvalidOffer("OfferInvalid", f"{field}: {str(name)[:60]!r} is not a name")
    if not _matches(task.uid, UID_PATTERN):
        raise InvalidOffer("OfferInvalid", f"uid: {str(task.uid)[:60]!r} is not a uid")
    for field, number in (("round", task.round), ("attempt", task.attempt)):
        if type(number) is not int or not 0 <= number < 10**9:
            raise InvalidOffer(
                "OfferInvalid", f"{field}: {str(number)[:60]!r} is not a whole number"
            )
    if task.role not in _OUTPUT_FOLDERS:
        raise InvalidOffer("OfferInvalid", f"role: no participant has the role {task.role}")
    if task.output != (wanted := _OUTPUT_FOLDERS[task.role](task)):
        raise InvalidOffer("OfferInvalid", f"output: {str(task.output)[:120]!r} is not {wanted}")
    if task.budget is not None:
        _check_budget(task.budget)
    if task.role is Role.OPEN and not _matches(
        (task.sealing or {}).get("gathered"), _UPDATE_SET_PATH
    ):
        raise InvalidOffer(
            "OfferInvalid", "sealing.gathered: it is not the folder of a set of updates"
        )
    if (task.model is None) != (task.role is Role.INIT):
        raise InvalidOffer("OfferInvalid", "model: only the task init has no global model")
    if task.model is not None:
        if not _matches(task.model.path, _MODEL_PATH):
            raise InvalidOffer(
                "OfferInvalid", f"model: {str(task.model.path)[:120]!r} is not its folder"
            )
        if not _matches(task.model.digest, _DIGEST):
            raise InvalidOffer(
                "OfferInvalid", f"model: {str(task.model.digest)[:80]!r} is no digest"
            )


def _check_budget(budget: Mapping[str, Any]) -> None:
    """Refuse a privacy budget that is invalid in spec.privacy, or that has an invalid number of
    rounds. Raises Unfit."""
    rounds = budget.get("rounds")
    try:
        Budget.model_validate({name: v for name, v in budget.items() if name != "rounds"})
    except pydantic.ValidationError as error:
        first = error.errors()[0]
        where = ".".join(["budget", *map(str, first["loc"])])
        raise InvalidOffer("OfferInvalid", f"{where}: {first['msg']}"[:300]) from error
    if type(rounds) is not int or not 0 < rounds < 10**9:
        message = f"budget.rounds: {str(rounds)[:60]!r} is not a number of rounds"
        raise InvalidOffer("OfferInvalid", message)


def _check_trainer(trainer: TrainerFields) -> None:
    """Refuse a trainer with fields that the site decides, not the coordinator. Raises Unfit."""
    more = [name for name in trainer.model_fields_set if name not in SENT_TRAINER_FIELDS]
    if more:
        raise InvalidOffer(
            "OfferInvalid", f"trainer: {', '.join(sorted(more))}: the site decides this"
        )
    for variable in trainer.env or []:
        if variable.value_from is not None:
            message = f"env: {variable.name} would read a Secret or ConfigMap of the site"
            raise InvalidOffer("OfferInvalid", message)


def _matches(text: object, pattern: str | re.Pattern[str]) -> bool:
    return isinstance(text, str) and re.fullmatch(pattern, text) is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The progress of a site's work: a report of the site, or of the gateway after it has published
    the output.

    state: the work's state (Pending, Ready, Failed or Succeeded); only the gateway reports
    Succeeded. reason, message: why the work waits or failed. exit: the exit code of a failed
    script, or 74 (`Exit.EXCHANGE`) for a failure that costs no retry, such as an eviction. result:
    the results of work that succeeded, as in a pod's termination message. If a key holder's work
    failed, `result` is {"unsigned": the participants whose updates it refuses}. own: the site's
    last report, while reason and message come from the gateway, because the site is silent or the
    exchange is full.
    """

    state: str = "Pending"
    reason: str = ""
    message: str = ""
    exit: int | None = None
    result: Mapping[str, Any] | None = None
    own: Mapping[str, Any] | None = None

    @property
    def is_finished(self) -> bool:
        """Whether the work has succeeded or failed; its progress never changes afterwards."""
        return self.state in ("Succeeded", "Failed")

    def with_hold(self, reason: str, message: str) -> Self:
        """The progress of work that the gateway holds up for `reason`; `own` keeps the site's last
        report."""
        own = self.to_document() if self.own is None else self.own
        return type(self)(reason=reason, message=message, own=own)

    def without_hold(self) -> Self:
        """The progress after the gateway no longer holds up the work: the site's last report, or
        Pending if it is unknown."""
        return type(self)() if self.own is None else self.from_document(self.own)

    def to_document(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_document(cls, document: Any, *, from_site: bool = False) -> Self:
        """Read a report about the progress of a site's work. of_a_site: whether the report comes
        from a site, which cannot claim that its work has succeeded. Raises ValueError."""
        if not isinstance(document, Mapping):
            raise ValueError("the report is not a mapping")
        state = document.get("state")
        if state not in ("Pending", "Ready", "Failed", *([] if from_site else ["Succeeded"])):
            raise ValueError(f"state: {str(state)[:40]!r} is not Pending, Ready or Failed")
        code = document.get("exit")
        result = document.get("result")
        if from_site:
            result = extract_unsigned(result) if code == Exit.VERDICTS else None
        own = None if from_site else document.get("own")
        message = str(document.get("message") or "")[:2000]
        return cls(
            state=state,
            reason=re.sub("[^A-Za-z0-9]", "", str(document.get("reason") or ""))[:80],
            # Replace halves of surrogate pairs, which JSON allows and UTF-8 cannot encode.
            message=message.encode("utf-8", "replace").decode(),
            exit=code if type(code) is int and 0 <= code < 256 else None,
            result=result if isinstance(result, Mapping) else None,
            own=own if isinstance(own, Mapping) else None,
        )


def extract_unsigned(result: object) -> dict[str, list[str]] | None:
    """From the result of a failed key holder, only the field `extract_unsigned`, or None if the result has
    no such list."""
    names = result.get("unsigned") if isinstance(result, Mapping) else None
    if not isinstance(names, list):
        return None
    return {"unsigned": [name for name in names if _matches(name, NAME_PATTERN)]}
