"""The contract between the operator and its processes: tasks, paths, receipts and exit codes.

`contract` imports the standard library only, because the operator imports `fedtrain.contract` and
`fedtrain.hub.client`, but no other module of this package. The operator's Jobs and `fedtrain run`
start a process with two environment variables. `FEDTRAIN_TASK` holds what the process must do, its
*task*, as one JSON document. `FEDTRAIN_ROOT` is the training's folder on the exchange volume; every
path in a task is relative to that folder:

    base/hub/ holds the base model of `spec.model.base.hub`, on a cluster.
    global/<round>/<n>/ holds model.safetensors, schema.json and manifest.json.
    updates/<participant>/<round>/<attempt>/ holds update.safetensors and receipt.json.
    updates/<participant>/<round>/evaluation-<attempt>/ holds a receipt.json.
    updates/<participant>/<round>/personalization-<attempt>/ holds a receipt.json.
    updates/<participant>/<round>/alone-<attempt>/ holds a receipt.json.
    global/<round>/gathered-<n>/ holds sum.safetensors, set.json, schema.json and manifest.json.
    updates/<participant>/<round>/opening-<attempt>/ holds update.safetensors and receipt.json.

Texts that are published with a model, such as config.json, lie beside model.safetensors. The
tensors that a strategy keeps between rounds lie in server.safetensors, beside model.safetensors. If
several aggregator processes share the work, they split a file into parts with an index,
<file>.index.json.

A process answers the operator with its exit code, with the files that it published, and with a
termination message of at most `MESSAGE_LIMIT` bytes. A termination message may get lost, so the
process also writes its results to the exchange volume.
"""

import dataclasses
import enum
import errno
import fnmatch
import hashlib
import json
import re
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Self

VERSION = "0.2.0"
"""Version of fedtrain; the operator and the trainer library are released together."""

TASK_ENV = "FEDTRAIN_TASK"
"""The task that an aggregator's or participant's process must do, as one JSON document."""

ROOT_ENV = "FEDTRAIN_ROOT"
"""The training's folder on the exchange volume; all paths in a task are relative to this folder."""

SCRATCH_ENV = "FEDTRAIN_SCRATCH"
"""The participant's scratch folder; the folder outlives the pods if it is on a volume claim."""

LEDGER_ENV = "FEDTRAIN_LEDGER"
"""At a site: the participant's folder in the site's privacy ledger, which the owner of the data
chooses. If it is not set, the ledger is in FEDTRAIN_SCRATCH.
"""

BASE_ENV = "FEDTRAIN_BASE"
"""Path of the read-only folder with the frozen base model; set if `spec.model.base` is set."""

BASE_NAME_ENV = "FEDTRAIN_BASE_NAME"
"""Name of the base model on the Hugging Face Hub; set if `spec.model.base.hub` is set."""

BASE_REVISION_ENV = "FEDTRAIN_BASE_REVISION"
"""Commit of the base model on the Hugging Face Hub; set if `spec.model.base.hub` is set."""

DATA_CLAIM_ENV = "FEDTRAIN_DATA"
"""Folder of the participant's data claim, which `fedtrain.data_dir()` returns. Not set without a
claim, and empty if `fedtrain run` has no `--claim` for it.
"""

DATA_ENV = "DATA"
"""Folder with the participant's data: that of its data claim, unless `env` or the image sets the
variable. At a site without Kubernetes, `fedtrain consent --data` sets it.
"""

IDENTITY_ENV = "FEDTRAIN_IDENTITY"
"""Folder with the participant's secret key, and its roster of all participants' public keys; see
`fedtrain.identity`.
"""

DIGESTS_ENV = "FEDTRAIN_DIGESTS"
"""Algorithm for the digests of a new training, "blake3". If FEDTRAIN_DIGESTS is not set, an initial
model gets a sha256 digest.
"""

SHARD_ENV = "JOB_COMPLETION_INDEX"
"""Index of this process among the processes that share an aggregation; Kubernetes sets the index in
Indexed Jobs.
"""

MESSAGE_ENV = "FEDTRAIN_TERMINATION_LOG"
"""Path of the file for the termination message; by default the path that Kubernetes uses."""

OUTCOME_ENV = "FEDTRAIN_OUTCOME"
"""Prefix of the files in which ranks tell `fedtrain.launch` why they failed."""

HUB_ENV = "FEDTRAIN_HUB"
"""Address (host:port) of the hub, which gives tasks to pods; set if `spec.pods` is Resident."""

HUB_TOKEN_ENV = "FEDTRAIN_HUB_TOKEN"  # noqa: S105 - the string is a variable's name, not a token
"""Token that the operator and the hub share; only the hub's pod has this variable."""

CARRIER_ENV = "FEDTRAIN_CARRIER"
"""UID of the Job that a resident pod belongs to; a later Job may have the same name."""

HUB_PORT = 7448
"""Port on which the training's hub listens, in its pod and in its Service."""

HUB_FILE = ".hub-token"
"""File in updates/<participant>/ with the secret token that the hub and this participant share.
Only the participant's processes can read updates/<participant>/, so the token authenticates the
participant.
"""

HUB_LINE_LIMIT = 4 * 1024 * 1024
"""Longest message between hub, operator and participants, in bytes; a message is a line of JSON."""

HUB_BEAT = 3.0
"""Seconds between two heartbeats on a connection to the hub, in each direction."""

HUB_SILENCE = 3 * HUB_BEAT
"""Seconds without a message after which either end treats a connection to the hub as broken."""

HUB_REPORTS_EACH = 8
"""Number of latest reports from each participant that the hub remembers."""

HANG_ENV = "FEDTRAIN_HANG_TIMEOUT"
"""Seconds without a training step after which `fedtrain.launch` treats a rank as hung; no limit if
unset.
"""

FLUSH_ENV = "FEDTRAIN_FLUSH"
"""Whether participants wait until an update is on the disk before they report the update. 0 under
`fedtrain run`, because one machine then runs the whole training; not set otherwise.
"""

GRACE_ENV = "FEDTRAIN_GRACE"
"""Seconds between SIGTERM and SIGKILL, the pod's termination grace period; 30 if unset."""

MOUNT = "/fedtrain"
"""Folder where containers mount the training's folder of the exchange volume."""

BASE_MOUNT = f"{MOUNT}/base"
"""Folder where participants mount the volume claim of the base model."""

LEDGER_MOUNT = f"{MOUNT}/ledger"
"""Folder where participants at a cluster site mount the site's privacy ledger."""

IDENTITY_MOUNT = f"{MOUNT}/identity"
"""Folder where participants mount the Secret with their secret key and their roster."""

IMPORT_MOUNT = "/model"
"""Folder where the pod that imports an initial model mounts the volume claim with that model."""

DEFAULT_MESSAGE_PATH = "/dev/termination-log"
MESSAGE_LIMIT = 12 * 1024 // 6
"""Largest size of a termination message, in bytes. The kubelet keeps 12 KiB of messages for a pod,
in equal parts for its containers. `MESSAGE_LIMIT` leaves room for the messages of five injected
sidecar containers.
"""

MODEL_FILE = "model.safetensors"
MODEL_INDEX_FILE = "model.safetensors.index.json"
"""Index of a model that is split into several files, in the layout of Hugging Face."""

BASE_FOLDER = "base/hub"
"""Folder with the base model that was fetched for `spec.model.base.hub`."""

BASE_FILES = (
    *("model.safetensors", "model.safetensors.index.json", "model*-of-*.safetensors"),
    *("config.json", "generation_config.json", "preprocessor_config.json", "processor_config.json"),
    *("tokenizer.json", "tokenizer_config.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.json", "vocab.txt", "merges.txt", "tekken.json", "source.spm", "target.spm"),
    *("tokenizer.model", "spiece.model", "spm.model", "sentencepiece*.model"),
    *("chat_template.jinja", "chat_template.json", "additional_chat_templates/*.jinja"),
    # Sentence Transformers describes its layers in these.
    *("modules.json", "config_sentence_transformers.json", "sentence_bert_config.json"),
    *("[0-9]_*/config.json", "[0-9]_*/model.safetensors"),
)
"""The weights, config and tokenizer of a model; no code and no pickles. Changing this list changes
digests, so that runs of an earlier version could not continue."""

FETCH_KEYS = (
    *("HF_TOKEN", "HF_ENDPOINT", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY"),
    *("HF_HUB_DOWNLOAD_TIMEOUT", "HF_HUB_ETAG_TIMEOUT"),
)
"""The keys of the Secret `spec.model.base.secretName` that the fetch Job gets as variables."""

SERVER_FILE = "server.safetensors"
"""File with the tensors that a strategy keeps between rounds, beside the global model."""

UPDATE_FILE = "update.safetensors"
RECEIPT_FILE = "receipt.json"
SCHEMA_FILE = "schema.json"
MANIFEST_FILE = "manifest.json"
SUM_FILE = "sum.safetensors"
"""File with the sum of a round's sealed (masked) updates."""

SET_FILE = "set.json"
"""File that lists the updates that were added up in a round's sealed sum, see
`fedtrain.sealing.update_set`.
"""

LINEAGE_FOLDER = "lineage"
"""Folder in global/ for the manifests of deleted models, if participants sign their updates."""

RECEIPT_VERSION = 1

TEMPORARY_PREFIX = ".tmp-"
"""First letters of the name of a folder that is not yet published; a label may follow these
letters. The aggregator removes old folders that were never published.
"""

EVALUATION_LABEL = "evaluation-"
"""Label in the name of an evaluation's temporary folder, which lies beside the temporary folders of
the next round's updates. When the aggregator removes old temporary folders, it keeps those with the
label "evaluation-" for one round longer.
"""

PERSONALIZATION_LABEL = "personalization-"
"""Label in the name of the temporary folder for a participant's personalization."""

ALONE_LABEL = "alone-"
"""Label in the names of the folders of the baseline Alone, on the exchange and on the scratch."""

OPENING_LABEL = "opening-"
"""Label in the name of a folder, temporary or published, with a key holder's opening: a sum of
masks.
"""

GATHERED_LABEL = "gathered-"
"""Label in the name of a folder, temporary or published, with a round's sum of sealed updates."""

TILE_BYTES = 16 * 1024 * 1024
"""Bytes in a tile, the unit in which tensors are hashed; another value changes every digest."""

METRICS_LIMIT = 20
METRIC_NAME = r"^[^\x00-\x1f\x7f-\x9f]{1,64}$"
"""Pattern of a metric's name: one line of up to 64 characters."""

RESERVED_ENV_PREFIXES = ("FEDTRAIN_", "PET_")
RESERVED_ENV = frozenset({"HOME", "MASTER_ADDR", "MASTER_PORT", "RANK", "WORLD_SIZE", "LOCAL_RANK"})
"""Environment variables that a user's `env` may not set, in addition to `RESERVED_ENV_PREFIXES`."""


class Exit(enum.IntEnum):
    """Exit codes of every process started for a training (after BSD's sysexits.h)."""

    OK = 0
    CONTRACT = 64
    """The script broke the contract (no submit, unknown tensor); a retry does not help."""
    DATA = 65
    """The participant's data or model cannot be used; a retry does not help."""
    VERDICTS = 66
    """The process refused updates; the operator decides the round again, from the verdicts in the
    message.
    """
    EXCHANGE = 74
    """The exchange volume is full or not writable; this failure does not use up a retry."""
    TRY_AGAIN = 75
    """A temporary failure; the next attempt uses up one of the allowed retries."""


def is_disk_full(error: OSError) -> bool:
    """Whether a write failed because of a full volume, a quota, or a limit for the file's size."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class Role(enum.StrEnum):
    """The kind of work that a Job of a training does."""

    PREPARE = "prepare"
    FETCH = "fetch"
    INIT = "init"
    TRAIN = "train"
    GATHER = "gather"
    OPEN = "open"
    AGGREGATE = "aggregate"
    EVALUATE = "evaluate"
    PERSONALIZE = "personalize"
    ALONE = "alone"


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelRef:
    """A reference to a published global model.

    path: the model's folder, relative to FEDTRAIN_ROOT. digest: the digest of the model's tensors;
    if the strategy has a state, "<the model's digest>+<the state's digest>".
    """

    path: str
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ParticipantTask:
    """A task for the pods of one participant; `fedtrain.participant.loop` reads it.

    role: what the pods must do. With INIT, the pods publish the untrained model as
    `output/model.safetensors` with its schema.json. With TRAIN, the pods train one round and
    publish `output/update.safetensors`. With EVALUATE, the pods measure the global model and
    publish the metrics. With OPEN, a key holder's pod adds up masks of sealed updates, see
    `fedtrain.sealing`. With PERSONALIZE, the pods measure the global model before and after
    training it for the participant alone. output: folder in which the pods publish their files.
    model: the global model to start from, or None for the role INIT. deadline: seconds that the
    operator allows for the task after the pods are ready, or None for no limit. codec: how the
    participant encodes its update, see `fedtrain.files.codecs`, or None for fp32. proximal: the
    weight μ of FedProx's proximal term, or 0. unit: the unit in which the script counts its
    samples, `spec.weight.by`. adapters: {"aggregation", "rank"}, or None if `spec.adapters` is not
    set, see `fedtrain.models.adapters`. `aggregation` says how the aggregator combines LoRA
    factors, and `rank` is the LoRA rank that this participant's adapter must have. base: digest of
    the frozen base model, or None for the base model in the global model's manifest, see
    `fedtrain.files.base_model`. strategy: name of the aggregation strategy; some strategies also
    change the participants' training, see `fedtrain.optim.correction`. optimizer_state: whether the
    optimizer begins with an empty state ("Reset"), or with the state from the last accepted round
    ("Keep"). include, exclude: patterns that choose the exchanged tensors by name, see
    `fedtrain.models.exchange_filter`. pull: the weight λ with which Ditto pulls the participant's personal
    model towards the global model, or None without Ditto. budget: {"epsilon", "delta", "rounds"},
    the privacy budget of each patient over all rounds, see `fedtrain.privacy`, or None without a
    budget. roster: fingerprint of the roster, the list of all participants' public keys, or None if
    participants do not sign updates. sealing: how updates are sealed (masked), or None for updates
    without masks. For TRAIN, `sealing` is {"bound", "parties", "holders", "minimum"}: the largest
    norm of an update, the number of participants, the key holders, and the quorum. For OPEN,
    `sealing` is {"gathered", "seeds"}: the folder with the round's sealed sum, and the names of the
    masks to add up. For other roles, `sealing` is None.

    With the role ALONE, `model` is the initial model. The pods train it for the rounds 1 to `round`
    without exchanging anything, evaluate it, and publish only the metrics; `deadline` is per round.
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
    codec: Mapping[str, Any] | None = None
    proximal: float = 0.0
    unit: str = "Samples"
    adapters: Mapping[str, Any] | None = None
    base: str | None = None
    strategy: str = "FedAvg"
    optimizer_state: str = "Reset"
    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    pull: float | None = None
    budget: Mapping[str, Any] | None = None
    roster: str | None = None
    sealing: Mapping[str, Any] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PrepareTask:
    """A task to create a training's folders on the exchange volume, and to test writing to them.

    participants: names of the participants that need a folder `updates/<participant>/`. fetches:
    True if a `FetchTask` follows, which needs the folder `base/`.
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

    hub: the model's name. revision: a branch, tag or commit, or None for main. digest: the digest
    that the files must have, or None. secret: name of the Secret from which the pod has the
    variables `FETCH_KEYS`, or None.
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

    source: the absolute path of a safetensors file, of a sharded checkpoint's index file, or of a
    folder with one of these. include, exclude: patterns on tensor names that choose the imported
    tensors.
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
class AggregateTask:
    """A task to aggregate the participants' updates, and to publish the next global model.

    model: the global model from which the participants' updates started. output: folder for the
    next global model. candidates: (participant, attempt) of each update that the aggregator may
    accept, sorted by participant. minimum: smallest number of accepted updates for which the
    aggregation succeeds. weight: unit of the participants' weights, "Samples", "Tokens" or
    "Uniform". weight_max: the limit for the samples or tokens that count for one participant.
    missing: participants whose termination message was lost; the aggregator's message includes
    their samples and digest. keep_globals: number of rounds whose global models the aggregator
    keeps when it deletes old files. keep_updates: number of rounds whose updates the aggregator
    keeps when it deletes old files. keep: folders of global models that the aggregator never
    deletes. population: number of participants of the training, invited or not. strategy: the
    strategy's name and all its parameters, with their names in the API. norm_bound: the largest L2
    norm of an update, to which longer updates are scaled down, or None for no limit. codec: how
    participants encode their updates, or None for fp32. precision: the arithmetic in which updates
    are added up, "Float32", "Float64" or "Exact". shards: number of processes that share the
    aggregation, each with its index in JOB_COMPLETION_INDEX. adapters: {"aggregation", "ranks"}, or
    None if `spec.adapters` is not set. `ranks` has the LoRA rank of each participant whose adapter
    has a lower rank than the global model. roster: fingerprint of the list of all participants'
    public keys, or None if participants do not sign updates. sealing: {"bound", "parties"} as in
    `ParticipantTask`, or None for updates without masks. For AGGREGATE, `sealing` also has
    "gathered", the folder with the sum of sealed updates, and "openings", the [key holder, attempt]
    of each sum of masks. budget: the privacy budget as in `ParticipantTask`; the aggregator's
    manifest and message then name the epsilon that each participant has spent.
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
    codec: Mapping[str, Any] | None = None
    precision: str = "Float32"
    shards: int = 1
    weight: str = "Samples"
    weight_max: int | None = None
    missing: tuple[str, ...] = ()
    keep_globals: int = 3
    keep: tuple[str, ...] = ()
    keep_updates: int = 1
    adapters: Mapping[str, Any] | None = None
    budget: Mapping[str, Any] | None = None
    roster: str | None = None
    sealing: Mapping[str, Any] | None = None


Task = ParticipantTask | PrepareTask | FetchTask | ImportTask | AggregateTask
_KINDS: Mapping[str, type[Task]] = {
    kind.__name__: kind
    for kind in (ParticipantTask, PrepareTask, FetchTask, ImportTask, AggregateTask)
}


def task_id(task: Task) -> str:
    """Name of a task, such as `train/3/north/1`; all processes of an attempt use the same name."""
    return format_task_id(task.role, task.round, getattr(task, "participant", ""), task.attempt)


def format_task_id(role: Role, round_number: int, participant: str, attempt: int) -> str:
    return f"{role}/{round_number}/{participant}/{attempt}"


def parse_task_id(text: str) -> tuple[Role, int, str, int]:
    """Split a name from `format_task_id` into (role, round, participant, attempt). Raises ValueError."""
    role, number, participant, attempt = text.split("/")
    return Role(role), int(number), participant, int(attempt)


def select_retained_tasks(
    reported: Iterable[str], wanted: Container[str], oldest: int
) -> list[str]:
    """Choose the tasks that a hub must remember; `reported` holds all reported tasks, the latest last.

    The hub always remembers the last task of each participant, so that the operator sees that the
    participant has finished it.
    """
    parsed = {name: parse_task_id(name) for name in reported}
    last = {participant: name for name, (_, _, participant, _) in parsed.items()}
    return [
        name
        for name, (_, number, participant, _) in parsed.items()
        if name in wanted or number >= oldest or name == last[participant]
    ]


_OMITTED_IF_NONE = frozenset(
    {"budget", "epsilon", "roster", "seeds", "bound", "signature", "sealing", "task", "fetches"}
)
"""Optional fields of tasks and receipts that the first release of fedtrain does not know. The first
release refuses unknown fields, so `encode_task` and `Receipt.to_json` leave out the fields in
`_OMITTED_IF_NONE` that are None. So an image with the first release of the trainer library works with a new
operator.
"""


def encode_task(task: Task) -> str:
    """Encode a task as one line of JSON for `FEDTRAIN_TASK`; `decode_task` reverses it."""
    document = {"kind": type(task).__name__, **_omit_new_fields(dataclasses.asdict(task))}
    return json.dumps(document, separators=(",", ":"), sort_keys=True)


def _omit_new_fields(document: dict[str, Any]) -> dict[str, Any]:
    return {k: v for k, v in document.items() if v is not None or k not in _OMITTED_IF_NONE}


def decode_task(text: str) -> Task:
    """Decode the task in `FEDTRAIN_TASK`.

    Raises ValueError if another version of fedtrain encoded the task.
    """
    document = json.loads(text)
    kind = _KINDS.get(document.pop("kind", None))
    if kind is None:
        raise ValueError(f"{TASK_ENV} holds no task that this version of fedtrain knows")
    document["role"] = Role(document["role"])
    if document.get("model") is not None:
        document["model"] = ModelRef(**document["model"])
    if "candidates" in document:
        document["candidates"] = tuple((str(p), int(a)) for p, a in document["candidates"])
    for name in ("participants", "missing", "include", "exclude", "keep"):
        if name in document:
            document[name] = tuple(document[name])
    try:
        return kind(**document)
    except TypeError as error:
        raise ValueError(f"{TASK_ENV} does not fit this version of fedtrain: {error}") from error


BUDGET_SPENT = "BudgetSpent"
"""Reason for the end of an attempt that trained nothing, because the round would exceed the privacy
budget. The operator does not count an attempt with the reason BudgetSpent as a failure.
"""

STEP_LENGTH_RANGE = 1e-9, 1e9
"""Smallest and largest product of learning rate and norm that a participant's receipt may report
for a round.

`fedtrain.optim.round_length` calls the product of learning rate and norm the length. `STEP_LENGTH_RANGE` keeps the
factors by which the aggregator multiplies updates far below the limit of fp32, even if a
participant lies.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt:
    """The content of `receipt.json`; an attempt's result counts as published once this file exists.

    digest: digest of the published tensors, or None after an evaluation. base: digest of the global
    model that was trained or evaluated. size: number of bytes in the published safetensors file.
    codec: encoding of the update's parameters, or None for fp32. steps: number of optimizer steps
    in the round. learning_rate: mean learning rate over the round's steps. norm: the norm ‖a‖₁ of
    the factors with which gradients enter the update, see `fedtrain.optim.round_length`, or None if the
    strategy does not need the norm. before: the global model's metrics before the participant
    trained the model for itself alone. epsilon: the privacy budget that this participant's patients
    have spent in this training, this attempt included, or None without a budget. roster: the
    fingerprint of the participant's list of all public keys. signature: the participant's signature
    of a `fedtrain.identity.statements.Statement`. seeds: for each key holder, the encrypted seeds
    of the masks that hide a sealed update. bound: the norm to which a longer update was shortened
    before its values were masked. task: digest of the task that the participant was given, see
    `fedtrain.identity.statements.digest_task`, or None if its roster has version 1.
    """

    version: int = RECEIPT_VERSION
    training: str
    round: int
    participant: str
    attempt: int
    base: str | None
    digest: str | None
    size: int
    samples: int
    steps: int = 0
    learning_rate: float | None = None
    norm: float | None = None
    seconds: float = 0.0
    metrics: Mapping[str, float] = field(default_factory=dict)
    codec: Mapping[str, Any] | None = None
    before: Mapping[str, float] = field(default_factory=dict)
    epsilon: float | None = None
    roster: str | None = None
    seeds: Mapping[str, str] | None = None
    bound: float | None = None
    signature: str | None = None
    task: str | None = None

    def to_json(self) -> str:
        document = _omit_new_fields(dataclasses.asdict(self))
        return json.dumps(document, indent=1, sort_keys=True) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Read a receipt from its JSON text.

        Raises ValueError with a one-sentence message if `text` is not a receipt.
        """
        try:
            receipt = cls(**json.loads(text, object_pairs_hook=_reject_duplicate_keys))
        except (ValueError, TypeError, RecursionError) as error:
            raise ValueError(f"not a receipt: {error}") from error
        if not isinstance(receipt.seeds, Mapping | None):
            raise ValueError("not a receipt: seeds must be texts by name")
        names = ("version", "round", "attempt", "size", "samples", "steps")
        whole = [getattr(receipt, name) for name in names]
        if any(type(number) is not int or number < 0 for number in whole):
            raise ValueError(f"not a receipt: {', '.join(names)} must be whole numbers from 0")
        # The bound's limit is above the largest strategy.normBound, which is 1e15.
        limits = {"learning_rate": 1e12, "norm": 1e12, "epsilon": 1e12, "bound": 1e16}
        for name, limit in limits.items():
            number = getattr(receipt, name)
            # The checks of a number's type and range also refuse a bool, infinity and NaN.
            if number is not None and not (type(number) in (int, float) and 0 < number < limit):
                raise ValueError(f"not a receipt: {name} must be a positive number below {limit:g}")
        texts = [receipt.roster, receipt.signature, receipt.task, *(receipt.seeds or {}).values()]
        if any(not isinstance(text, str | None) for text in texts):
            raise ValueError("not a receipt: roster, signature, task and seeds must be texts")
        if receipt.version != RECEIPT_VERSION:
            raise ValueError(f"receipt version {receipt.version} is not {RECEIPT_VERSION}")
        return receipt


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    document = dict(pairs)
    if len(document) != len(pairs):
        raise ValueError("a JSON object has the same key twice")
    return document


_RESULT_FIELDS: Mapping[Role, tuple[str, ...]] = {
    Role.INIT: ("digest", "size", "base_model"),
    Role.TRAIN: ("digest", "samples", "steps", "seconds", "metrics", "epsilon"),
    Role.OPEN: ("digest",),
    Role.EVALUATE: ("samples", "metrics"),
    Role.PERSONALIZE: ("samples", "seconds", "metrics", "before"),
    Role.ALONE: ("samples", "metrics"),
}


def parse_result(role: Role, text: str) -> dict[str, Any]:
    """A participant's results, read from the receipt of its update.

    A participant that made the initial model has no receipt: its results are in the manifest.

    Raises ValueError if `text` is neither a receipt nor a manifest.
    """
    try:
        document = json.loads(text)
    except RecursionError as error:
        raise ValueError(str(error)) from error
    if not isinstance(document, dict):
        raise ValueError(f"it holds a {type(document).__name__}, not an object")
    return {name: document[name] for name in _RESULT_FIELDS[role] if name in document}


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A termination message: why a process ended, and its results.

    reason: why the process ended, as a CamelCase word that conditions, events and metrics show.
    message: one sentence that tells the user why the process ended. result: the process's results,
    by name. The role INIT reports digest, size and base_model. The role TRAIN reports digest,
    samples, steps, seconds, metrics and epsilon. The role EVALUATE reports samples and metrics. The
    role PERSONALIZE reports samples, seconds, metrics and before. The role AGGREGATE reports
    digest, verdicts, reasons, details, filled, bytes, seconds, peakMemory, residual, exchangeFree,
    exchangeSize, spread, norms and cosines, and for sealed updates meanNorm, the L2 norm of their
    opened mean. `verdicts` holds one character for each candidate update: a dot if the update was
    accepted, else a key of `reasons`. With one character for each candidate, a termination message
    can hold a thousand verdicts. The role ALONE reports the same results as EVALUATE.
    """

    reason: str = "Completed"
    message: str = ""
    result: Mapping[str, Any] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Encode the message in at most MESSAGE_LIMIT bytes: cut `message` first, `result` last."""
        for text in (self.message[:2000], self.message[:200]):
            for result in (self.result, {k: v for k, v in self.result.items() if k != "details"}):
                document = {"reason": self.reason[:80], "message": text, "result": dict(result)}
                data = json.dumps(document, separators=(",", ":"), sort_keys=True).encode()
                if len(data) <= MESSAGE_LIMIT:
                    return data
        cut = {"reason": self.reason[:80], "message": self.message[:200], "result": {}}
        return json.dumps(cut, separators=(",", ":"), sort_keys=True).encode()

    @classmethod
    def decode(cls, text: str) -> Self | None:
        """Read the message in a container's status, or None if fedtrain did not write it."""
        try:
            # Half a surrogate pair cannot be encoded as UTF-8, so `encode` writes a question mark.
            whole = json.dumps(json.loads(text), ensure_ascii=False)
            document = json.loads(whole.encode("utf-8", "replace"))
        except (ValueError, RecursionError):
            return None
        if not isinstance(document, dict) or not isinstance(document.get("reason"), str):
            return None
        result = document.get("result")
        return cls(
            reason=re.sub(r"[^A-Za-z0-9]", "", document["reason"])[:80] or "Failed",
            message=str(document.get("message", "")),
            result=result if isinstance(result, dict) else {},
        )


def join_digest(model: str, state: str | None) -> str:
    """Join the digests of a global model and of the strategy's state, if there is a state."""
    return model if state is None else f"{model}+{state}"


def split_digest(digest: str) -> tuple[str, str | None]:
    """Split a result of `join_digest` into (the model's digest, the state's digest or None)."""
    model, plus, state = digest.partition("+")
    return model, state if plus else None


def is_base_file(name: str) -> bool:
    """Whether a path below a model's folder is one of `BASE_FILES`, and no part of it is hidden."""
    is_plain = all(part and not part.startswith(".") for part in name.split("/"))
    return is_plain and any(fnmatch.fnmatchcase(name, pattern) for pattern in BASE_FILES)


def base_digest(files: Mapping[str, str]) -> str:
    """The digest of a base model, from the path and the sha256 of each of its files."""
    lines = (json.dumps(file, separators=(",", ":")) + "\n" for file in sorted(files.items()))
    return f"sha256:{hashlib.sha256(''.join(lines).encode()).hexdigest()}"


def compute_weight(samples: int, by: str, maximum: int | None) -> int:
    """A participant's weight before normalisation: its samples or tokens, at most `maximum`.

    by: the unit of the weight, "Samples" or "Tokens", or "Uniform" for a weight of 1. The operator
    and the aggregator both use `compute_weight`. Raises ValueError if `by` is another unit.
    """
    if by == "Uniform":
        return 1
    if by not in ("Samples", "Tokens"):
        raise ValueError(f"weight.by: {by!r} is not Samples, Tokens or Uniform")
    return samples if maximum is None else min(samples, maximum)


def global_folder(round_number: int, n: int) -> str:
    """Folder for a round's aggregation number `n`; `status.globalModel` names the valid folder."""
    return f"global/{round_number}/{n}"


def update_folder(participant: str, round_number: int, attempt: int) -> str:
    return f"updates/{participant}/{round_number}/{attempt}"


def evaluation_folder(participant: str, round_number: int, attempt: int) -> str:
    return f"updates/{participant}/{round_number}/evaluation-{attempt}"


def personalization_folder(participant: str, round_number: int, attempt: int) -> str:
    return f"updates/{participant}/{round_number}/personalization-{attempt}"


def alone_folder(participant: str, round_number: int, attempt: int) -> str:
    return f"updates/{participant}/{round_number}/{ALONE_LABEL}{attempt}"


def gathered_folder(round_number: int, n: int) -> str:
    """Folder with the sum of a round's sealed updates, and with the list of these updates."""
    return f"global/{round_number}/{GATHERED_LABEL}{n}"


def opening_folder(participant: str, round_number: int, attempt: int) -> str:
    return f"updates/{participant}/{round_number}/{OPENING_LABEL}{attempt}"


def training_folder(training: str, uid: str) -> str:
    """A training's folder on the exchange volume; the UID separates trainings of the same name."""
    return f"{training}-{uid[:8]}"
