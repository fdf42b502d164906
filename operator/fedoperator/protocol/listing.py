"""The response to `GET /v1/offers`. An invalid task or notice does not affect the others."""

import re
from collections.abc import Mapping
from dataclasses import field
from typing import Annotated, Any, Self

from pydantic import (
    AfterValidator,
    Field,
    GetPydanticSchema,
    PlainSerializer,
    StrictBool,
    StrictInt,
)

from fedoperator.protocol.chunks import is_base_file
from fedoperator.protocol.message import LENIENT, Message, PatchSizes
from fedoperator.protocol.notices import MAX_FILES, TrainingNotice, parse_notices
from fedoperator.protocol.offers import PROBE_ATTEMPT, InvalidOffer, Offer
from fedoperator.rounds.observed import Problem
from fedtrain.contract import ModelRef

TOKENS_HEADER = "Fedtrain-Tokens"
"""Header with a site's latest tokens, oldest first, by which it notices that it was restored."""
FOLDER_PREFIX, NEW_FOLDER = "folder=", "new"
"""One more word in that header has the random id of the agent's folder, or says that it is new."""
CLOSED_PREFIX = "closed="
"""Further words have the uids of the trainings whose sums a restored key holder no longer opens."""

_HEX_128 = "[0-9a-f]{32}"
_Sizes = Mapping[str, Annotated[StrictInt, Field(ge=0)]]
_Token = Annotated[Annotated[str, Field(pattern=f"^{_HEX_128}$")] | None, LENIENT]
_UNCHECKED = GetPydanticSchema(lambda _, build: build(Any))  # `_read_task` checks the offer


def is_token(text: str) -> bool:
    return re.fullmatch(_HEX_128, text) is not None


class OfferedTask(Message):
    """A task as the gateway lists it.

    Args:
        offer: An `OfferDocument`.
        files, base_files: The size of each file of the global model, or of the base model.
        state: The state of the task's last `Progress`.
        patches: The bytes that it takes to rebuild the global model from each earlier one.
        is_awaited: For a request, whether round 1 waits for the answer.
        model: The initial model for such a request, once it exists. Its `files` are served under
            the id of the site's own task with attempt 99999999.
        invalid: Why the agent cannot use the task, which then has no `offer`.
    """

    offer: Annotated[Offer | None, _UNCHECKED, PlainSerializer(Offer.to_document)] = None
    files: _Sizes = field(default_factory=dict)
    state: str = "Pending"
    patches: PatchSizes = field(default_factory=dict)
    base_files: Annotated[_Sizes, Field(max_length=MAX_FILES)] = field(default_factory=dict)
    is_awaited: StrictBool = False
    model: ModelRef | None = None
    invalid: Annotated[Problem | None, Field(exclude=True)] = None

    @property
    def is_finished(self) -> bool:
        """Whether the gateway knows that the task has succeeded or failed."""
        return self.state in ("Succeeded", "Failed")

    def is_omitted(self, key: str, value: object) -> bool:
        has_base = self.offer is not None and self.offer.base is not None
        is_optional = key in ("patches", "isAwaited", "model")
        return (is_optional and not value) or (key == "baseFiles" and not has_base)


class Listing(Message):
    """All that the gateway has for one site.

    Args:
        cursor: The agent returns it as `?after=`, so that the gateway can wait for a change.
        tasks: The tasks by offer id.
        requests: Attempt 0 of each participant's first task, without a model, which only asks for
            consent. It has `Progress` and base files like a task.
        trainings: The notices by training uid, unless the gateway is older or cannot read them.
        resident: The uids of the trainings whose scripts may stay running between tasks.
        second_agent: When the gateway refused a second agent with this site's key, if it did.
        takes_progress: Whether the gateway takes records of progress, which older ones do not.
        token: The last one that the gateway has taken from `TOKENS_HEADER`.
        folder_token: The last one that any `fedtrain run` of this coordinator has taken from the
            agent's folder. A new folder gets that of another folder with the site's name.
        rejected: What is wrong with the notices that the agent has dropped.
    """

    cursor: Annotated[str, Field(alias="mark")]
    tasks: Annotated[dict[str, OfferedTask], Field(alias="work")]
    requests: dict[str, OfferedTask] = field(default_factory=dict)
    trainings: dict[str, TrainingNotice] | None = None
    resident: Annotated[frozenset[str], PlainSerializer(sorted)] = frozenset()
    second_agent: Annotated[str, AfterValidator(lambda text: text[:40])] = ""
    takes_progress: Annotated[StrictBool, LENIENT] = False
    token: _Token = None
    folder_token: _Token = None
    rejected: Annotated[tuple[str, ...], Field(exclude=True)] = ()

    def is_omitted(self, key: str, value: object) -> bool:
        optional = ("requests", "resident", "secondAgent", "takesProgress")
        return value is None or (key in optional and not value)

    @classmethod
    def from_document(cls, document: Any, **known: Any) -> Self:
        try:
            tasks = {name: _read_task(name, entry) for name, entry in document["work"].items()}
            asked = document.get("requests", {}).items()
            requests = {name: _read_task(name, entry, is_early=True) for name, entry in asked}
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError("the response does not list this site's tasks") from error
        trainings, rejected = parse_notices(document)
        known |= {"work": tasks, "requests": requests, "trainings": trainings, "rejected": rejected}
        return super().from_document(document, **known)


def _read_task(name: str, entry: Mapping[str, Any], *, is_early: bool = False) -> OfferedTask:
    state = str(entry.get("state"))
    try:
        offer = Offer.from_document(entry["offer"], is_early=is_early)
        if offer.id != name:
            raise InvalidOffer(f"the offer of {name[:120]!r} is about {offer.id}")
        if offer.task.probe is not None or offer.task.attempt == PROBE_ATTEMPT:
            raise InvalidOffer("probe: only the site makes such a task")
        known = {"offer": offer, "files": entry["files"], "state": state, "invalid": None}
        task = OfferedTask.from_document(entry, **known)
        if is_early and task.model is not None:
            offer.to_probe(task.model)  # this checks the model
        if offer.base is not None:
            _check_base_files(task.base_files, offer.base.size)
    except ValueError as error:
        reason = error.reason if isinstance(error, InvalidOffer) else "OfferInvalid"
        return OfferedTask(state=state, invalid=Problem(reason=reason, message=str(error)))
    return task


def _check_base_files(files: Mapping[str, int], total: int) -> None:
    """The sizes of the base model's files must add up to the `total` that the owner allows."""
    if not files:
        raise InvalidOffer("the gateway does not have the base model's files", "BaseModelMissing")
    if others := [name[:120] for name in files if not is_base_file(name)]:
        raise InvalidOffer(f"baseFiles: {others[0]!r} is not safetensors, a config or a tokenizer")
    if sum(files.values()) != total:
        raise InvalidOffer(f"baseFiles: the sizes do not add up to base.size, {total}")
