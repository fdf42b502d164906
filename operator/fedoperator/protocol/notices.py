"""The gateway's notices about trainings and its errors, and a site's reports on a training.

The notices are under the key `trainings` of the gateway's listing, which older agents ignore. The
agent trusts nothing in them: the types restrict whatever may become a path or a line of text.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field
from typing import Annotated, Any, Self

from pydantic import BeforeValidator, Field, StrictBool, StrictInt, model_validator

from fedoperator.api.guarantee import Exposure
from fedoperator.api.site import MAX_MEMBERS
from fedoperator.api.starting_model import StartingModel
from fedoperator.protocol import message
from fedoperator.protocol.message import Count, Message, Name, OptionalWord, PatchSizes, Uid, Word

FEATURES_HEADER = "Fedtrain-Features"
"""Header in which an agent lists, separated by commas, what it can do."""

RESULTS_FEATURE = "results"
"""The feature of an agent that fetches final models, so that `fedtrain run` waits for it."""

READINESS_FEATURE = "readiness"
"""The feature of an agent whose answer to a request says whether its first task could start."""

IDLE_PHASES = ("Suspended", "Succeeded", "Failed")
"""The phases in which nothing of a training may run at a site."""

NOT_SHARED, NO_CONTRIBUTION, MODEL_MISSING = "NotShared", "NoContribution", "ModelMissing"
"""Why a site gets no result: spec.shareResult is false, none of the site's updates was accepted, or
the model is not on the gateway's volume."""

MAX_NOTICES = 1000
MAX_FILES = 2000

_HUB_PART = "[A-Za-z0-9_][A-Za-z0-9_.-]{0,192}"
_FILE = r"^[A-Za-z0-9][A-Za-z0-9._-]{0,122}\.(safetensors|json|txt|jinja)$"
_FileName = Annotated[str, Field(pattern=_FILE)]
_FileSize = Annotated[StrictInt, Field(ge=0, lt=2**50)]
_Digest = Annotated[str, Field(pattern="^(sha256|blake3):[0-9a-f]{64}$")]
_Positive = Annotated[float, Field(strict=True, gt=0, lt=1e100)]
_Text = Annotated[str, Field(max_length=4000), BeforeValidator(message.replace_surrogates)]


class CardFacts(Message):
    """What a model card says beyond the model's manifest. It has no scores, because their mean
    would tell a site about the data of the others.

    Args:
        base_hub, base_commit: The base model's name and commit on the Hugging Face Hub.
        epsilon, delta: The privacy budget, if the training has one.
        system_prompt: The recipe's system prompt. It is free text, so escape it.
        metric, less_is_better: The name (free text) and direction of the metric in `spec.stop` or
            `spec.keep`.
        checked: How many participants have checked whether the model repeats their records.
        missing_evaluators: How many evaluators did not score the model.
        missing_updates: How many participants have no update in it.
        missing_at_end: How many others missed their latest round before it.
    """

    base_hub: Annotated[str, Field(pattern=f"^({_HUB_PART}/)?{_HUB_PART}$")] | None = None
    base_commit: Annotated[str, Field(pattern="^[0-9a-f]{7,64}$")] | None = None
    epsilon: _Positive | None = None
    delta: _Positive | None = None
    system_prompt: _Text | None = None
    metric: _Text | None = None
    less_is_better: StrictBool | None = None
    checked: Annotated[StrictInt, Field(ge=1, le=10**6)] | None = None
    missing_evaluators: Count | None = None
    missing_updates: Count | None = None
    missing_at_end: Count | None = None

    def is_omitted(self, key: str, value: object) -> bool:
        return value is None

    @model_validator(mode="after")
    def _check_budget(self) -> Self:
        if (self.epsilon is None) != (self.delta is None):
            raise ValueError("a budget needs both epsilon and delta")
        return self


class TrainingResult(Message):
    """The final model of a training, without the state of the server's optimizer.

    Args:
        round: The round that published it.
        digest: The digest of its tensors, as in the manifest.json among `files`.
        files: The size of each file at `GET /v1/trainings/UID/result/FILE`.
        patches: The bytes that it takes to rebuild it from each earlier global model.
        last_round: The training's last round, if `spec.result` has chosen an earlier model.
    """

    round: Count
    digest: _Digest
    files: Annotated[Mapping[_FileName, _FileSize], Field(min_length=1, max_length=MAX_FILES)]
    card: CardFacts = CardFacts()
    patches: PatchSizes = field(default_factory=dict)
    last_round: Count | None = None

    def is_omitted(self, key: str, value: object) -> bool:
        return key in ("patches", "lastRound") and not value


class Introduction(Message):
    """What the coordinator tells the data owners about a training.

    Args:
        purpose, contact: As in its spec. They are free text, so escape them.
        members: All its participants, if it has a purpose, a contact or a roster to send.
        shares_result: Its `spec.shareResult`.
        has_roster: Whether the gateway has its roster.
        start: The model that it starts from, once that is known.
    """

    purpose: _Text | None = None
    contact: _Text | None = None
    members: Annotated[tuple[Name, ...], Field(max_length=MAX_MEMBERS)] = ()
    shares_result: StrictBool = True
    has_roster: StrictBool = False
    start: Annotated[StartingModel | None, message.LENIENT] = None


class TrainingNotice(Message):
    """The state of a training that has a participant at the site.

    Args:
        phase, round: As in the training's status. While it runs, this may be 10 s old.
        reason: Why the training is suspended or over, as a CamelCase word.
        rounds: Its `spec.rounds`.
        participants: Those at this site.
        key_holders: Its `spec.privacy.keyHolders`, which is empty without secure aggregation.
        exposure: Its `status.guarantee.exposure`, if anything weakens secure aggregation or
            epsilon.
        introduction: Absent once the training has ended.
        result: The final model, if the training has succeeded and the site may have it.
        withheld: Why a training that has succeeded has no `result`, such as NotShared.
    """

    uid: Annotated[Uid, Field(exclude=True)]  # the notice's key in the listing
    name: Name
    phase: Word
    reason: Annotated[str, Field(pattern="^[A-Za-z0-9]{0,80}$")] = ""
    round: Count
    rounds: Count
    participants: Annotated[tuple[Name, ...], Field(min_length=1, max_length=1000)]
    key_holders: Annotated[tuple[Name, ...], Field(max_length=3)] = ()
    exposure: Exposure | None = None
    introduction: Annotated[Introduction | None, message.LENIENT] = None
    result: TrainingResult | None = None
    withheld: OptionalWord = ""

    @property
    def is_finished(self) -> bool:
        return self.phase in ("Succeeded", "Failed")

    def is_omitted(self, key: str, value: object) -> bool:
        return key in ("exposure", "introduction", "result", "withheld") and not value

    @model_validator(mode="after")
    def _check_result(self) -> Self:
        if self.result is not None and self.phase != "Succeeded":
            raise ValueError(f"result: a training in phase {self.phase} has none")
        return self


class ResultReport(Message):
    """The site has stored the final model, unless it gives a `reason` such as SiteDiskFailed."""

    digest: _Digest
    reason: OptionalWord = ""


class CheckReport(Message):
    """The outcome of `fedtrain site check`, if the site's owner shares it."""

    passed: StrictBool


class ErrorResponse(Message):
    """Why the gateway rejects a request. `missing` names files to be sent again."""

    reason: Word
    message: str
    missing: Sequence[str] | None = None

    def is_omitted(self, key: str, value: object) -> bool:
        return value is None


def parse_notices(listing: Mapping[str, Any]) -> tuple[dict[str, TrainingNotice] | None, list[str]]:
    """The valid notices of a listing by uid, and what is wrong with the others. The notices are
    None if the gateway sends none, as an older one does."""
    given = listing.get("trainings")
    if given is None:
        return None, []
    if not isinstance(given, Mapping) or len(given) > MAX_NOTICES:
        return None, [f"trainings: it is not a mapping of at most {MAX_NOTICES} notices"]
    notices, problems = {}, []
    for uid, document in given.items():
        try:
            notices[uid] = TrainingNotice.from_document(document, uid=uid)
        except ValueError as error:
            problems.append(str(error))
    return notices, problems
