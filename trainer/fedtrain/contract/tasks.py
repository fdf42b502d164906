"""The tasks that the operator gives to participants and to the aggregator, and their JSON form."""

import dataclasses
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NotRequired, TypedDict, get_args

from fedtrain.contract.env import TASK_ENV
from fedtrain.contract.roles import Role
from fedtrain.contract.training_facts import TrainingFacts


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelRef:
    """A reference to a published global model.

    Attributes:
        path: the model's folder, relative to FEDTRAIN_ROOT.
        digest: digest of its tensors, followed by "+<digest>" if the strategy has a state.
    """

    path: str
    digest: str


class CodecSettings(TypedDict):
    """A codec of spec.compression, with the defaults filled in; see `fedtrain.files.codecs`."""

    name: str
    block: NotRequired[int]
    fraction: NotRequired[float]


class AdapterSettings(TypedDict):
    """How LoRA adapters are exchanged, from spec.adapters.

    Attributes:
        aggregation: how the aggregator combines LoRA factors.
        rank: for a participant, the rank that its adapter must have.
        ranks: for the aggregator, the rank of each participant that has its own.
    """

    aggregation: str
    rank: NotRequired[int | None]
    ranks: NotRequired[dict[str, int]]


class BudgetSettings(TypedDict):
    """The differential privacy budget of each patient over all rounds; see `fedtrain.privacy`."""

    epsilon: float
    delta: float
    rounds: int


class SharedNoiseSettings(TypedDict):
    """A round is one step of DP-SGD that draws each person with probability `rate`, and the
    participants share its noise; see `fedtrain.privacy.accounting.shares`. Only with `rehearsal`
    do they take throwaway keys, and the aggregator then records it in the model."""

    rate: float
    rehearsal: NotRequired[bool]


class SealingSettings(TypedDict, total=False):
    """Settings of secure aggregation; see `fedtrain.sealing`.

    Attributes:
        bound, parties: maximum norm of an update, and number of participants (except for OPEN).
            There is no bound with shared noise.
        holders, minimum: the key holders and the quorum (TRAIN).
        gathered: folder with the sum of the masked updates (OPEN and AGGREGATE).
        seeds: names of the masks to add up (OPEN).
        openings: the key holder and attempt of each sum of masks (AGGREGATE).
    """

    bound: float
    parties: int
    holders: list[str]
    minimum: int
    gathered: str
    seeds: list[str]
    openings: list[list[Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class ParticipantTask:
    """A task for the pods of one participant.

    Attributes:
        role: INIT publishes the untrained model, and TRAIN the update of one round. EVALUATE
            measures the global model, and PERSONALIZE does so before and after fine-tuning it. OPEN
            adds up masks at a key holder. ALONE trains the initial model for rounds 1 to `round`
            without exchanging anything, and publishes only its metrics.
        output: folder in which the pods publish their files.
        model: the global model to start from, or None for INIT.
        deadline: seconds allowed once the pods are ready (per round for ALONE), or None.
        codec: how the update is encoded, or None for fp32.
        proximal: the weight μ of FedProx's proximal term, or 0.
        unit: the unit in which the script counts its samples, `spec.weight.by`.
        base: digest of the frozen base model, or None for that in the global model's manifest.
        strategy: name of the aggregation strategy; some strategies also change local training.
        optimizer_state: "Reset" to start empty, or "Keep" to continue from the last accepted round.
        include, exclude: patterns that select the exchanged tensors by name.
        pull: Ditto's weight λ, which pulls the personal model toward the global one, or None.
        shared_noise: not a part of `budget`, in which earlier versions would ignore it.
        roster: fingerprint of the list of all public keys, or None if updates are not signed.
        probe: True if the task stops before its first private step, and publishes nothing. Only a
            site sets this, to find out whether it is ready. Older versions refuse such a task.
    """

    role: Role
    training: str
    uid: str
    round: int
    participant: str
    attempt: int
    output: str
    model: ModelRef | None = None
    seed: int = 0
    parameters: Mapping[str, Any] = field(default_factory=dict)
    deadline: float | None = None
    codec: CodecSettings | None = None
    proximal: float = 0.0
    unit: str = "Samples"
    adapters: AdapterSettings | None = None
    base: str | None = None
    strategy: str = "FedAvg"
    optimizer_state: str = "Reset"
    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    pull: float | None = None
    budget: BudgetSettings | None = None
    shared_noise: SharedNoiseSettings | None = None
    roster: str | None = None
    sealing: SealingSettings | None = None
    probe: bool | None = None

    @property
    def input(self) -> str | None:
        """The folder that the task reads: a global model, a key holder's update set, or none."""
        if self.role is Role.OPEN and self.sealing is not None:
            return str(self.sealing["gathered"])
        return None if self.model is None else self.model.path


PROBE_FIELD = "probe"
SERVED_FIELD = "served"
"""A key in the first task of a pod that must copy its files, so that older versions refuse it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrepareTask:
    """A task to create a training's folders on the exchange volume, and to test writing to them.

    Attributes:
        participants: names of the participants that need a folder `updates/<participant>/`.
        fetches: True if a `FetchTask` follows, which needs the folder `base/`.
    """

    role: Role = Role.PREPARE
    training: str
    uid: str
    round: int
    attempt: int
    participants: tuple[str, ...]
    fetches: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchTask:
    """A task to fetch a model from the Hugging Face Hub, and to report its commit and digest.

    Attributes:
        hub, revision: the model's name, and a branch, tag or commit (None for main).
        digest: the digest that the files must have, or None.
        secret: name of the Secret that provides the variables `FETCH_KEYS`, or None.
    """

    role: Role = Role.FETCH
    training: str
    uid: str
    round: int
    attempt: int
    hub: str
    revision: str | None = None
    digest: str | None = None
    secret: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportTask:
    """A task to publish the safetensors at `source` as the initial global model, in `output`.

    Attributes:
        source: absolute path of a safetensors file, of an index file, or of a folder with either.
        include, exclude: patterns that select the imported tensors by name.
    """

    role: Role = Role.INIT
    training: str
    uid: str
    round: int
    attempt: int
    source: str
    output: str
    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ContinueTask:
    """A task to publish an earlier training's final model as the initial one, in `output`.

    Attributes:
        source: absolute path of that model's folder.
        earlier, privacy: the earlier training's name and its guarantee, for model cards.
        digest: the digest that the tensors must have.
        base_model: digest of the frozen base model, or None.
        classes: the rows that the head must have, if a recipe has labels.
    """

    role: Role = Role.INIT
    training: str
    uid: str
    round: int
    attempt: int
    source: str
    output: str
    earlier: str
    privacy: str | None
    digest: str
    base_model: str | None = None
    classes: list[str] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AggregateTask:
    """A task to aggregate the participants' updates, and to publish the next global model.

    Attributes:
        model, output: the global model that the updates started from, and the next one's folder.
        candidates: (participant, attempt) of each update that may be accepted, sorted by name.
        minimum: number of accepted updates that the aggregation needs.
        population: number of participants in the training, invited or not.
        strategy: the strategy's name and all its parameters, spelled as in the API.
        norm_bound: the L2 norm to which larger updates are scaled down, or None.
        codec: how updates are encoded, or None for fp32.
        download: how the global model's step is encoded in a patch, or None for no patches.
        precision: the arithmetic of the sum, "Float32", "Float64" or "Exact".
        shards: number of processes that share the work, indexed by JOB_COMPLETION_INDEX.
        weight, weight_max: how `compute_weights` weights the updates, and the most that one counts.
        missing: participants whose termination message was lost; the aggregator reports for them.
        keep_globals, keep_updates: number of latest rounds whose models and updates are kept.
        keep: folders of global models that are never deleted.
        budget: if set, the manifest and the message give the epsilon that each participant spent.
        roster: fingerprint of the list of all public keys, or None if updates are not signed.
    """

    role: Role = Role.AGGREGATE
    training: str
    uid: str
    round: int
    attempt: int
    model: ModelRef
    output: str
    candidates: tuple[tuple[str, int], ...]
    minimum: int
    population: int = 0
    strategy: Mapping[str, Any] = field(default_factory=lambda: {"name": "FedAvg"})
    norm_bound: float | None = None
    codec: CodecSettings | None = None
    download: CodecSettings | None = None
    precision: str = "Float32"
    shards: int = 1
    weight: str = "Samples"
    weight_max: int | None = None
    missing: tuple[str, ...] = ()
    keep_globals: int = 3
    keep: tuple[str, ...] = ()
    keep_updates: int = 1
    adapters: AdapterSettings | None = None
    budget: BudgetSettings | None = None
    shared_noise: SharedNoiseSettings | None = None
    roster: str | None = None
    sealing: SealingSettings | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ScoreTask:
    """A task to add up the participants' counts, and to report the scores over all their records.

    Attributes:
        of: the role of the tasks that published the counts: evaluate, personalize or alone.
        candidates: (participant, attempt) of each of these tasks.
    """

    role: Role = Role.SCORE
    training: str
    uid: str
    round: int
    attempt: int
    of: str
    candidates: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class OutputTask:
    """A task to export the final model with its card, as `fedtrain export` does.

    Attributes:
        model: the global model to export, or None for a check before the initial model exists.
        claim, path: the name of the claim at FEDTRAIN_OUTPUT, and the folder to create there.
        merge, dtype: whether to merge an adapter into its base model, and "fp32" or "bf16".
        card: what the card says about the training.
        recipe: how the recipe read its records, for `fedtrain predict`; None for a script.
        check: True to find out whether the export would work, and to leave the claim as it is. The
            result has a `verdict`, which is OutputChecked or the reason of a `warning`, and the
            model's `digest`. Version 0.5 refuses a task with this field.
    """

    role: Role = Role.OUTPUT
    training: str
    uid: str
    round: int
    attempt: int
    model: ModelRef | None
    claim: str
    path: str
    merge: bool
    dtype: str
    card: TrainingFacts
    recipe: Mapping[str, Any] | None = None
    check: bool | None = None


OUTPUT_CHECKED = "OutputChecked"
"""Verdict of a check of the output that has found nothing to warn about."""

OUTPUT_UNCHECKED = "OutputUnchecked"
"""Reason of the warning that the output could not be checked."""

OUTPUT_EXISTS = "OutputExists"
OUTPUT_FAILED = "OutputFailed"
OUTPUT_FULL = "OutputFull"
OUTPUT_NOT_WRITABLE = "OutputNotWritable"
OUTPUT_FAULTS = (OUTPUT_EXISTS, OUTPUT_FAILED, OUTPUT_FULL, OUTPUT_NOT_WRITABLE)
"""Reasons of failures that the output itself has caused, rather than its pod or node."""


Task = (
    ParticipantTask
    | PrepareTask
    | FetchTask
    | ImportTask
    | ContinueTask
    | AggregateTask
    | ScoreTask
    | OutputTask
)
_KINDS: Mapping[str, type[Task]] = {kind.__name__: kind for kind in get_args(Task)}


def task_id(task: Task) -> str:
    """Name of a task, such as `train/3/north/1`; all processes of an attempt use the same name."""
    return format_task_id(task.role, task.round, getattr(task, "participant", ""), task.attempt)


def format_task_id(role: Role, round_number: int, participant: str, attempt: int) -> str:
    return f"{role}/{round_number}/{participant}/{attempt}"


def parse_task_id(text: str) -> tuple[Role, int, str, int]:
    """Split a task's id into (role, round, participant, attempt). Raises ValueError."""
    role, number, participant, attempt = text.split("/")
    return Role(role), int(number), participant, int(attempt)


_OMITTED_IF_NONE = frozenset(
    {"budget", "epsilon", "roster", "seeds", "bound", "signature", "sealing", "task", "fetches"}
    | {"download", "shared_noise", "check", "classes", PROBE_FIELD}
)
"""Optional fields of tasks and receipts that are left out when None. Signatures cover these bytes,
and an image rejects a field that it does not know."""


def encode_task(task: Task) -> str:
    """Encode a task as one line of JSON for `FEDTRAIN_TASK`; `decode_task` reverses it."""
    document = {"kind": type(task).__name__, **omit_new_fields(dataclasses.asdict(task))}
    return json.dumps(document, separators=(",", ":"), sort_keys=True)


def omit_new_fields(document: dict[str, Any]) -> dict[str, Any]:
    return {k: v for k, v in document.items() if v is not None or k not in _OMITTED_IF_NONE}


def decode_task(text: str) -> Task:
    """Decode the task in `FEDTRAIN_TASK`. Raises ValueError if its version is incompatible."""
    document = json.loads(text)
    kind = _KINDS.get(document.pop("kind", None))
    if kind is None:
        raise ValueError(f"{TASK_ENV} holds no task that this version of fedtrain knows")
    document.pop(SERVED_FIELD, None)
    document["role"] = Role(document["role"])
    if document.get("model") is not None:
        document["model"] = ModelRef(**document["model"])
    if "candidates" in document:
        document["candidates"] = tuple((str(p), int(a)) for p, a in document["candidates"])
    for name in ("participants", "missing", "include", "exclude", "keep"):
        if name in document:
            document[name] = tuple(document[name])
    try:
        if kind is OutputTask:
            document["card"] = TrainingFacts(**document["card"])
        return kind(**document)
    except TypeError as error:
        raise ValueError(f"{TASK_ENV} does not fit this version of fedtrain: {error}") from error
