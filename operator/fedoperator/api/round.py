"""FederatedRound, in which the operator records one round of a training (`kubectl get fedr`)."""

import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from typing import Annotated, Any, Literal, Self, get_args

from pydantic import Field, SerializerFunctionWrapHandler, model_serializer

from fedoperator.api.base import (
    ATOMIC,
    Duration,
    GlobalModel,
    MessageText,
    MetricNames,
    Metrics,
    Model,
    Name,
    ShortText,
    StatusModel,
)
from fedoperator.api.status import PersonalizedMetric, Spreads
from fedtrain.contract import PACKED_LABELS_LIMIT, Role

KIND = "FederatedRound"
PLURAL = "federatedrounds"

TaskState = Literal[
    "Invited",  # The task's pods are requested, but not all are ready.
    "Running",  # All pods of the task have been ready at least once.
    "Retrying",  # The task's last attempt failed; the next attempt starts at notBefore.
    "Suspended",  # The training is suspended; when it resumes, the task's next attempt starts.
    "Reported",  # The task of a participant or of the operator succeeded.
    "Accepted",  # The participant's update is part of the global model.
    "Rejected",  # The aggregator refused the participant's update.
    "Failed",  # The task failed and gets no further attempt.
    "Late",  # The deadline passed before the task succeeded.
    "Dropped",  # The participant was removed or has no budget left, or the round was abandoned.
]
OPEN: frozenset[TaskState] = frozenset({"Invited", "Running", "Retrying", "Suspended"})
LIVE: frozenset[TaskState] = frozenset({"Invited", "Running"})
LOST: frozenset[TaskState] = frozenset({"Failed", "Late", "Rejected", "Dropped"})


class TaskStatus(StatusModel):
    """One task of a round, run by a participant or by fedtrain itself in one or more attempts."""

    name: ShortText = ""
    """Name of the participant that does the task; empty for the preparation and the aggregation."""

    state: TaskState = "Invited"
    """State of the task. The state Accepted is final. If too few participants report, the operator
    again invites those that are Failed, Late, Rejected or Dropped."""

    attempt: int = 1
    """Number of the task's latest attempt, counted from 1."""

    failures: int = 0
    """Number of failed attempts that count against spec.retries."""

    failure: ShortText = ""
    """Class of the last failure, which is Free, Counted, Contract, Data or Verdicts. Verdicts: the
    aggregation rejected too many updates, and the round goes back to the phase Training."""

    last_failure: MessageText = ""
    """Cause of the last failed attempt, kept when a later attempt succeeds."""

    reason: ShortText = ""
    """Why the task is not progressing: it failed, was rejected, or its pods cannot start."""

    message: MessageText = ""
    """Human-readable explanation of `reason`."""

    started_at: datetime | None = None
    """When all pods of the latest attempt were first ready. With 500 or more invited participants,
    it is removed when the task ends."""

    not_before: datetime | None = None
    """When the next attempt of the task starts. For a task that waits for an absent site and that
    the training cannot do without, or for the check of spec.output, when the round gives up
    on it."""

    samples: int | None = None
    """Number of samples that the participant reported, in the unit of spec.weight. It is absent
    for an update with shared noise, where nobody counts people."""

    weight: float | None = None
    """Share of the participant in the weighted mean of the updates, n_k/n."""

    seconds: float | None = None
    """Duration of the task in seconds, as its process measured it, including a head start."""

    norm: float | None = None
    """Norm of the accepted update's parameters, to three digits; missing if there are more than
    about 100 updates."""

    cosine: float | None = None
    """Cosine between the accepted update and the combined update of the round, estimated from
    samples of both updates."""

    digest: ShortText | None = None
    """Digest of the update or model that the task published."""

    base_model: ShortText | None = None
    """Digest of the frozen base model, computed by the task that makes the initial model."""

    epsilon: float | None = None
    """Privacy budget that each person of the participant has spent in this training so far."""

    metrics: Metrics = {}
    """Metrics that the script reported. With a privacy budget, they stay at the participant."""

    counts: bool | None = None
    """True if the participant also published the counts behind its metrics."""

    @model_serializer(mode="wrap")
    def _omit_empty(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Drop empty fields, which for 1,000 participants take more space than their digests."""
        kept = {key: v for key, v in dump(self).items() if v not in ("", {}) and v is not None}
        if not self.failures:
            del kept["failures"]
        return kept

    @property
    def is_open(self) -> bool:
        return self.state in OPEN

    @property
    def is_live(self) -> bool:
        return self.state in LIVE

    @property
    def is_lost(self) -> bool:
        """Whether the task is over and its update is not part of the model."""
        return self.state in LOST

    def with_state(
        self, state: TaskState, reason: str = "", message: str = "", **changes: Any
    ) -> Self:
        """A copy in another state, with a new reason and message and any other `changes`."""
        update = {"state": state, "reason": reason, "message": message[:2048], **changes}
        return self.replace(**update)


def any_open(tasks: Iterable[TaskStatus]) -> bool:
    return any(task.is_open for task in tasks)


class OpeningStatus(TaskStatus):
    """A key holder's task, which helps to open the sum of a round's masked updates."""

    seeds: Annotated[list[ShortText], Field(max_length=3)] = []
    """Names of the masks that the key holder sums. With two key holders, a mask is named after
    the holder that knows it; with three, after the one that must not know it."""


class FetchStatus(TaskStatus):
    """The task that fetches spec.model.base.hub. The field `digest` has the digest of the files."""

    commit: ShortText | None = None
    """The commit that was fetched."""

    has_later_files: bool | None = None
    """Whether the model has files that fedtrain did not fetch before version 0.3.0."""


class FineTuneStatus(TaskStatus):
    """One participant's fine-tuning of the last global model; `metrics` are those afterwards."""

    before: Metrics = {}
    """Metrics of the global model at this participant before the fine-tuning."""


class ScoringStatus(TaskStatus):
    """The task that adds up the participants' counts; `metrics` are over all their records."""

    of: ShortText = "evaluate"
    """Role of the tasks that published the counts: evaluate, personalize or alone."""

    before: Metrics = {}
    """For personalize, the scores over all records before the fine-tuning."""

    labels: Annotated[str, Field(max_length=PACKED_LABELS_LIMIT)] | None = None
    """For evaluate, the compressed counts behind the training's `status.labelScores`."""


class Candidate(StatusModel):
    """An update that the aggregation reads, identified by its participant and attempt."""

    name: ShortText
    """Name of the participant that published the update."""

    attempt: int = 1
    """Number of the attempt that published the update; omitted for the first attempt."""

    @model_serializer(mode="wrap")
    def _omit_first_attempt(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        return {key: v for key, v in dump(self).items() if v != 1}


class Range(StatusModel):
    """Smallest, median and largest norm or cosine of the accepted updates."""

    least: float
    """Smallest norm or cosine of the accepted updates."""

    median: float
    """Median norm or cosine of the accepted updates."""

    most: float
    """Largest norm or cosine of the accepted updates."""


class AggregationStats(StatusModel):
    """Measurements of an aggregation."""

    bytes: int = 0
    """Bytes that the aggregation read from update files."""

    seconds: float = 0.0
    """Seconds from the start of the aggregation to the published model."""

    peak_memory: int = 0
    """Largest memory use of the aggregation in bytes."""

    residual: float | None = None
    """Relative error of the published LoRA adapter, in the Frobenius norm, against the exact
    weighted sum of the participants' products of A and B."""

    norms: Range | None = None
    """Smallest, median and largest norm of the accepted updates."""

    cosines: Range | None = None
    """Smallest, median and largest cosine between an accepted update and the combined update."""

    mean_norm: float | None = None
    """With secure aggregation, the norm of the mean update. Single updates' norms are unknown."""

    norm_bound: float | None = None
    """The strategy.normBound to which participants clipped their updates before masking them."""

    rounding_error: float | None = None
    """Expected norm of the error that rounding to integers adds to the mean of masked updates. It
    grows with normBound and with the size of the model."""

    exchange_free: int | None = None
    """Free bytes on the exchange volume, which holds the models and updates."""

    exchange_size: int | None = None
    """Size of the exchange volume in bytes."""


class Abandonment(StatusModel):
    """Why a round with secure aggregation ended without a global model."""

    reason: ShortText
    """Why the sum cannot be opened: SetChanged, TasksDiffer, TooFewUpdates or SetInvalid."""

    message: MessageText = ""
    """Human-readable explanation of `reason`."""


class PinnedQuorum(StatusModel):
    """The values of spec.quorum in the tasks of a round with secure aggregation."""

    minimum: int
    """The quorum.minimum that participants compare with their roster."""

    deadline: Duration | None = None
    """The quorum.deadline that training scripts see."""


class Accelerators(StatusModel):
    """Accelerator time of a round, such as GPU seconds, summed over all pods."""

    held: float = 0.0
    """Accelerator seconds in which all pods of an attempt were ready. The accelerators of resident
    pods, which stay between rounds, count for the whole round."""

    used: float = 0.0
    """Accelerator seconds of the attempts that reported a result, as their processes measured."""


RoundNumbers = Annotated[
    dict[str, Annotated[int, Field(ge=1)]], Field(max_length=1000, json_schema_extra=ATOMIC)
]
Epsilons = Annotated[
    dict[str, Annotated[float, Field(ge=0)]], Field(max_length=1000, json_schema_extra=ATOMIC)
]
Durations = Annotated[
    dict[str, Annotated[float, Field(ge=0)]], Field(max_length=10, json_schema_extra=ATOMIC)
]
RoundPhase = Literal[
    "Preparing",
    "Initialising",
    "Training",
    "Gathering",
    "Opening",
    "Aggregating",
    "Published",
    "Abandoned",
]


MAX_CONTRIBUTORS = 1000
_Names = Annotated[list[ShortText], Field(max_length=MAX_CONTRIBUTORS)]


class Contributions(StatusModel):
    """Whose updates the earlier rounds accepted, as exceptions to the usual case, in which those
    are the invited participants. This keeps a large round small."""

    new: _Names = []
    """Invited participants without an accepted update so far."""

    resting: _Names = []
    """Participants with an accepted update that this round does not invite."""

    missing: _Names = []
    """Participants that lost every round to which they were invited."""


class RoundSpec(Model):
    """The plan of the round, which the operator writes once, when the round begins."""

    training: Name
    """Name of the FederatedTraining that the round belongs to."""

    round: Annotated[int, Field(ge=0)]
    """Number of the round. Round 0 makes the initial model."""

    generation: int = 1
    """Generation of the FederatedTraining when the round began."""

    invited: Annotated[list[Name], Field(min_length=1, max_length=1000)]
    """The participants selected for this round."""

    contributions: Contributions | None = None
    """Who has contributed so far. It is absent in the first round, and if a version
    before 0.3.0 ran the first rounds."""

    losing: RoundNumbers = {}
    """For each participant, the consecutive earlier rounds in which it failed by its own fault."""

    quarantined: RoundNumbers = {}
    """For each quarantined participant, the last round that excludes it. It stays listed until one
    of its updates is accepted, and is still invited if a round has too few others."""

    epsilon: Epsilons = {}
    """For each participant, the privacy budget per person spent before this round."""

    spent: Annotated[list[Name], Field(max_length=1000)] = []
    """Participants with too little privacy budget left, which no later round invites."""

    @model_serializer(mode="wrap")
    def _omit_empty_budgets(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Omit empty `epsilon` and `spent`, because version 0.1 rejects unknown fields."""
        new = {"epsilon", "spent"}
        return {field: value for field, value in dump(self).items() if value or field not in new}


_TASK_FIELDS = (
    (Role.PREPARE, "prepare"),
    (Role.FETCH, "fetch"),
    (Role.INIT, "init"),
    (Role.TRAIN, "participants"),
    (Role.GATHER, "gathering"),
    (Role.OPEN, "openings"),
    (Role.AGGREGATE, "aggregation"),
    (Role.EVALUATE, "evaluation"),
    (Role.PERSONALIZE, "personalization"),
    (Role.ALONE, "alone"),
    (Role.SCORE, "scoring"),
    (Role.OUTPUT, "output"),
)
"""The fields of a round's status that hold tasks, with the role of their tasks."""

_PHASE_BY_ROLE: Mapping[Role, RoundPhase] = {
    Role.GATHER: "Gathering",
    Role.OPEN: "Opening",
    Role.AGGREGATE: "Aggregating",
}
"""Roles whose tasks `RoundStatus.tasks` lists in only one phase, rather than in all."""

_TASK_FIELDS_BY_PHASE = {
    phase: tuple(one for one in _TASK_FIELDS if _PHASE_BY_ROLE.get(one[0], phase) == phase)
    for phase in get_args(RoundPhase)
}


class RoundStatus(StatusModel):
    """The participants of the round, their results, and the global model that the round makes."""

    phase: RoundPhase = "Preparing"
    """Phase of the round. The phases Published and Abandoned are final."""

    abandoned: Abandonment | None = None
    """Why the round is in the phase Abandoned. The next round starts from the same global model."""

    started_at: datetime | None = None
    """When the round began, before any of its pods ran."""

    phase_since: datetime | None = None
    """When the round entered its current phase, or was suspended in that phase."""

    durations: Durations = {}
    """Seconds that the round has spent in each finished phase. Suspended and Evaluating count as
    phases, and Evaluating overlaps the next round."""

    accelerators: Accelerators | None = None
    """Accelerator time of the participants' pods that have ended, if they have accelerators."""

    published_at: datetime | None = None
    """When the global model was published. The evaluation of the model may end later."""

    quorum_at: datetime | None = None
    """When the quorum had reported, which starts the deadline of participants not yet running."""

    quorum: PinnedQuorum | None = None
    """The values of spec.quorum in all training tasks of a round with secure aggregation. They stay
    the same if you edit spec.quorum, because key holders refuse updates whose tasks differ."""

    misses: int = 0
    """Number of times that the round missed its quorum, or lacked key holders."""

    not_before: datetime | None = None
    """When the operator next invites failed participants again, or asks missing key holders."""

    prepare: TaskStatus | None = None
    """The task that makes the participants' folders on the exchange volume."""

    prepare_generation: int = 0
    """Generation of the FederatedTraining for whose participants `prepare` creates folders."""

    fetch: FetchStatus | None = None
    """The task that fetches the base model from the Hugging Face Hub, on a cluster."""

    init: TaskStatus | None = None
    """The task that makes or imports the initial model, in round 0."""

    participants: Annotated[list[TaskStatus], Field(max_length=1000)] = []
    """The tasks of all invited participants."""

    candidates: Annotated[list[Candidate], Field(max_length=1000)] = []
    """The updates that the aggregation reads, fixed before it begins. With 500 or more invited
    participants, the list is removed once the model is published; the states Accepted and Rejected
    then show which updates were read."""

    gathering: TaskStatus | None = None
    """The task that adds up the masked updates in `candidates`."""

    openings: Annotated[list[OpeningStatus], Field(max_length=100)] = []
    """The tasks of the key holders, which together open the sum of the masked updates."""

    opening_since: datetime | None = None
    """When key holders were last asked to open the sum. Their deadline counts from then."""

    aggregation: TaskStatus | None = None
    """The task that makes the global model from the updates in `candidates`."""

    measured: AggregationStats | None = None
    """Measurements of the aggregation that made the global model."""

    evaluating_since: datetime | None = None
    """When the evaluation began, which starts the deadline of evaluators not yet running."""

    evaluation: Annotated[list[TaskStatus], Field(max_length=1000)] = []
    """The evaluations of this round's global model, one for each evaluator."""

    global_model: GlobalModel | None = None
    """The global model that the round published."""

    metrics: Metrics = {}
    """Metrics of this round's global model. Each is the weighted mean over the participants that
    evaluated it, unless `fromCounts` lists it."""

    from_counts: MetricNames = []
    """The metrics that are over all records, because they come from the sums of counts."""

    spread: Spreads = {}
    """For each metric, the evaluators with the worst and the best value."""

    personalizing_since: datetime | None = None
    """When fine-tuning began, which starts the deadline of participants not yet running."""

    personalization: Annotated[list[FineTuneStatus], Field(max_length=1000)] = []
    """The tasks that fine-tune the last global model, with the metrics before and after."""

    personalized: Annotated[dict[str, PersonalizedMetric], Field(max_length=20)] = {}
    """Each metric before and after the participants' fine-tuning."""

    alone_since: datetime | None = None
    """When the baseline Alone began, which starts the deadline of participants not yet running."""

    alone: Annotated[list[TaskStatus], Field(max_length=1000)] = []
    """The tasks of the baseline Alone, in the last round, with the metrics of their models."""

    scoring: Annotated[list[ScoringStatus], Field(max_length=3)] = []
    """The tasks that add up the counts of `evaluation`, `personalization` and `alone`."""

    output: TaskStatus | None = None
    """The task that writes the final model to the claim of spec.output, in the last round. In
    round 0, it only checks whether that will work."""

    accepted: ShortText = ""
    """Number of accepted updates and of invited participants, like 2/3."""

    shares: ShortText = ""
    """The accepted participants with their samples and shares, shortened for `kubectl get`."""

    score: ShortText = ""
    """One entry of `metrics`, for a column of `kubectl get`."""

    worst: ShortText = ""
    """The evaluator with the worst value of the metric in `score`, if there are several."""

    @property
    def is_over(self) -> bool:
        """Whether the round is published or abandoned; its evaluation may still run."""
        return self.phase in ("Published", "Abandoned")

    def tasks(self) -> Iterator[tuple[Role, TaskStatus]]:
        """Each task with its role; gathering, opening and aggregation only in their phase."""
        for role, name in _TASK_FIELDS_BY_PHASE[self.phase]:
            tasks = getattr(self, name)
            if isinstance(tasks, list):
                for task in tasks:
                    yield role, task
            elif tasks is not None:
                yield role, tasks

    def map_tasks(self, change: Callable[[Role, TaskStatus], TaskStatus]) -> Self:
        """Apply `change` to all of `tasks()`. Returns the same object if nothing changes."""
        update: dict[str, object] = {}
        for role, name in _TASK_FIELDS_BY_PHASE[self.phase]:
            tasks = getattr(self, name)
            if isinstance(tasks, list):
                changed = [change(role, task) for task in tasks]
                if any(new is not old for new, old in zip(changed, tasks, strict=True)):
                    update[name] = changed
            elif tasks is not None and (one := change(role, tasks)) is not tasks:
                update[name] = one
        return self.replace(**update) if update else self

    def training_metric(self, metric: str) -> float | None:
        """Weighted mean of a metric that the accepted participants reported while training, or None
        if none reported a finite value."""
        total = whole = 0.0
        for p in self.participants:
            value = p.metrics.get(metric)
            if p.state == "Accepted" and value is not None and math.isfinite(value):
                weight = 1.0 if p.weight is None else p.weight
                total, whole = total + weight * value, whole + weight
        return total / whole if whole and math.isfinite(total / whole) else None


class FederatedRound(StatusModel):
    """A FederatedRound as read from the cluster; `resource_version` is empty until it is stored."""

    name: str
    uid: str = ""
    resource_version: str = ""
    spec: RoundSpec
    status: RoundStatus = RoundStatus()

    @classmethod
    def from_object(cls, document: dict[str, Any]) -> Self:
        meta = document["metadata"]
        return cls(
            name=meta["name"],
            uid=meta["uid"],
            resource_version=meta["resourceVersion"],
            spec=RoundSpec.model_validate(document["spec"]),
            status=RoundStatus.model_validate(document.get("status") or {}),
        )

    @property
    def epsilons(self) -> dict[str, float]:
        """The epsilon spent per person, for each participant that has ever reported one."""
        new = {p.name: p.epsilon for p in self.status.participants if p.epsilon is not None}
        return dict(sorted((self.spec.epsilon | new).items()))

    def with_status(self, **changes: Any) -> Self:
        """A copy in which `changes` replace fields of the status."""
        return self.replace(status=self.status.replace(**changes))


Rounds = Mapping[int, FederatedRound]
"""The latest rounds of a training, by their number."""


def round_name(training: str, number: int) -> str:
    """Name of a FederatedRound. The number is padded with zeros so that names sort."""
    return f"{training}-{number:05d}"


def parse_round_number(name: str, training: str) -> int | None:
    """The round's number in a FederatedRound's name, or None if it belongs to another training."""
    text = name.rpartition("-")[2]
    number = int(text) if re.fullmatch("[0-9]{5,6}", text) else None
    return number if number is not None and name == round_name(training, number) else None
