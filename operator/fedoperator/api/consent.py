"""FederatedConsent, in which an owner of data decides what a training may do at the owner's site.

The agent at the owner's site writes the training's request into the status of a FederatedConsent.
The owner of the data answers the request in the spec. Without Kubernetes, a FederatedConsent is a
YAML file in the folder of the site's agent.
"""

import contextlib
import re
from datetime import UTC, datetime
from typing import Annotated, Literal

from pydantic import BeforeValidator, Field

from fedoperator.api.adapters import BaseCopy, BaseDigest, HubName, Revision
from fedoperator.api.base import (
    KEYED_BY_NAME,
    UID_PATTERN,
    MessageText,
    Model,
    Name,
    Rule,
    ShortText,
    StatusModel,
)
from fedoperator.api.field_types import MetricName, ObjectName, Quantity
from fedoperator.api.privacy import Budget
from fedoperator.api.secure_aggregation import Fingerprint, PartyIdentity
from fedoperator.api.site import IMAGE_PATTERN
from fedoperator.api.trainer import Labels, PullSecret, Toleration
from fedoperator.api.training import Data, Patterns, Scratch
from fedtrain import contract

KIND = "FederatedConsent"
PLURAL = "federatedconsents"

REFUSALS_LIMIT = 64
"""Largest number of refusals in the status of a FederatedConsent."""

DEFAULT_LEDGER = "default"
"""Name of the privacy ledger in which a training counts unless its consent names another."""

LEDGERS_LIMIT = 64
"""Largest number of privacy ledgers in the status of a FederatedConsent."""

RoleName = Literal["Init", "Train", "Evaluate", "Personalize", "Open", "Alone"]
Text = Annotated[str, Field(max_length=8192)]


def _parse_time(given: object) -> object:
    """Convert a time, which is text in YAML, to a datetime. A time without a zone, such as
    2027-06-30, is in UTC."""
    if isinstance(given, str):
        with contextlib.suppress(ValueError):  # pydantic refuses a text that is not a time
            given = datetime.fromisoformat(given)
    if isinstance(given, datetime) and given.tzinfo is None:
        return given.replace(tzinfo=UTC)
    return given


Timestamp = Annotated[
    datetime,
    BeforeValidator(_parse_time),
    Field(
        title="time",
        json_schema_extra={"maxLength": 35, "example": "2027-06-30T00:00:00Z"},
    ),
]
Uid = Annotated[
    str,
    Field(
        pattern=UID_PATTERN,
        max_length=64,
        title="uid of a training",
        json_schema_extra={"example": "1a2b3c4d-0000-4000-8000-000000000000"},
    ),
]


class TensorNames(Model):
    """The tensors that may leave the site, selected by name as in spec.exchange of a training."""

    include: Patterns | None = None
    """Patterns for the names of the tensors that may leave the site. The consent covers no training
    whose spec.exchange.include has a pattern that the consent lacks. Default: all tensors may leave
    the site."""

    exclude: Patterns | None = None
    """Patterns for the names of the tensors that stay at the site. The consent covers only
    trainings whose spec.exchange.exclude has every pattern of the consent."""


class TaskLimits(Model):
    """The limits for one task of a training at the site: its pods, ranks and resources."""

    nodes: Annotated[int, Field(ge=1, le=1024)] = 1
    """Largest number of pods of one task."""

    processes_per_node: Annotated[int, Field(ge=1, le=64)] | None = None
    """Largest number of ranks in each pod. Default: one rank for each accelerator in `resources`,
    or one rank without accelerators."""

    resources: Annotated[dict[str, Quantity], Field(max_length=16)] = {}
    """For each resource, the highest limit that a pod of the training may have. If `resources`
    names cpu, memory or ephemeral-storage, the training must set a limit for that resource. Pods
    may use any amount of cpu, memory and ephemeral-storage that `resources` does not name. A pod
    may use GPUs and other extended resources only if `resources` names them."""


class HubBaseModel(Model):
    """A base model from the Hugging Face Hub, which the site downloads from the gateway unless it
    has it already. The consent covers no other name, commit or digest, and no larger size."""

    hub: HubName
    """Name of the model on the Hugging Face Hub, as the coordinator states it."""

    commit: Revision
    """Commit of the model, as the coordinator states it."""

    digest: BaseDigest
    """Digest of the model's files, which the site checks."""

    size: Annotated[int, Field(ge=0, le=2**44)]
    """Bytes that the model's files may take on the site's disk."""


class Permissions(Model):
    """A training's request to work with the owner's data. A request that asks for more than the
    owner has allowed needs new consent."""

    training: Uid
    """Uid of the training. A new training needs new consent, even if it has the same name."""

    image: Annotated[
        str, Field(pattern=IMAGE_PATTERN, max_length=512, title="image with a digest, or none")
    ] = "none"
    """Container image with its digest, or the word none for a site without containers."""

    command: Annotated[list[Annotated[str, Field(max_length=4096)]], Field(max_length=256)] = []
    """Command that runs on each node."""

    args: Annotated[list[Annotated[str, Field(max_length=4096)]], Field(max_length=256)] = []
    """Arguments that are appended to the command."""

    env: Annotated[dict[str, Text], Field(max_length=128)] = {}
    """Environment variables of the command, with their values."""

    base: HubBaseModel | None = None
    """The training's base model, if it names one with spec.model.base.hub. Default: the consent
    covers no such training, and the site downloads no base model."""

    roles: Annotated[
        list[RoleName],
        Field(min_length=1, max_length=6),
    ]
    """Tasks that the site may do. Init: the site makes the untrained initial model. Train: the site
    trains the global model with its data. Evaluate: the site measures the global model with its
    data. Personalize: the site trains and measures a model that never leaves the site. Open: the
    site, as a key holder, opens the sum of a round's sealed updates. Alone: the site repeats all
    rounds on its own data only, as a baseline, and sends just the metrics. Neither Train nor
    Personalize covers Alone, so a consent that was given without it needs a new answer."""

    parameters: Annotated[list[ShortText], Field(max_length=200)] = []
    """Names of the parameters that the training script gets. The values of the parameters may
    change in each round."""

    tensors: TensorNames | None = None
    """Names of the tensors that may leave the site. Default: all tensors of the model may leave."""

    budget: Budget | None = None
    """The largest privacy budget (epsilon and delta) that the training may have. The consent covers
    no training without a privacy budget, or with a larger epsilon or delta than in `budget`.
    Default: the training may work without a privacy budget."""

    roster: Fingerprint | None = None
    """Fingerprint of the roster, the list of all participants' public keys, for which this site
    signs its updates. The consent covers no training with another roster, or without a roster. If
    the roster names key holders, random masks hide every update that leaves the site. Default: the
    training may work with any roster, or with none."""

    most: TaskLimits = TaskLimits()

    until: Timestamp | None = None
    """Time at which the consent ends. Default: the consent ends when its FederatedConsent is
    deleted."""


_VARIABLE = "^[A-Za-z_][A-Za-z0-9_.-]*$"
_RESERVED = sorted(contract.RESERVED_ENV)


def _is_settable(name: str) -> bool:
    """Whether a site may set the environment variable `name`."""
    return (
        re.fullmatch(_VARIABLE, name) is not None
        and name not in contract.RESERVED_ENV
        and not name.startswith(contract.RESERVED_ENV_PREFIXES)
    )


class SiteTrainer(Model):
    """Fields of spec.trainer that a site sets itself, instead of the training."""

    image_pull_secrets: (
        Annotated[list[PullSecret], Field(max_length=8, json_schema_extra=KEYED_BY_NAME)] | None
    ) = None
    """Secrets with credentials for the registry of the image."""

    node_selector: Labels | None = None
    """Labels that a node must have to run the pods."""

    tolerations: Annotated[list[Toleration], Field(max_length=32)] | None = None
    """Tolerations of the pods for node taints."""

    runtime_class_name: ObjectName | None = None
    """RuntimeClass of the pods."""

    priority_class_name: ObjectName | None = None
    """PriorityClass of the pods."""

    shared_memory: Quantity | None = None
    """Size of /dev/shm. Default: 64 MiB."""


class SiteSettings(Model):
    """Fields that the site adds to the training's request, such as the claim with its data. The
    cluster of the training never sees the fields that the site adds."""

    rules = (
        Rule(
            field="env",
            cel=(
                f"!has(self.env) || self.env.all(name, name.matches('{_VARIABLE}') "
                f"&& !(name in {_RESERVED}) && "
                + " && ".join(f"!name.startsWith('{p}')" for p in contract.RESERVED_ENV_PREFIXES)
                + ")"
            ),
            check=lambda given: all(map(_is_settable, given.env)),
            message=(
                "a name is not one of an environment variable, or fedtrain sets the variable "
                "itself; use another name"
            ),
        ),
    )

    data: Data | None = None
    """PersistentVolumeClaim with the data that the participant trains on, mounted read-only."""

    scratch: Scratch | None = None
    """PersistentVolumeClaim for files that stay at the site from round to round."""

    ledger: Name | None = None
    """Privacy ledger in which the training counts, if you keep separate ledgers for separate groups
    of patients. It needs a limit, which `fedtrain privacy limit` sets. Default: the ledger named
    default, which all participants at the site share."""

    base: BaseCopy | None = None
    """PersistentVolumeClaim with the site's own copy of the base model. A training that has a base
    model needs it, unless the model is in `allow.base`."""

    identity: PartyIdentity | None = None

    env: Annotated[dict[str, Text], Field(max_length=128)] = {}
    """Environment variables that the site adds to those of the training. The site's variable
    replaces a variable of the training with the same name."""

    trainer: SiteTrainer = SiteTrainer()

    folder: Annotated[str, Field(min_length=1, max_length=1024)] | None = None
    """At a site without Kubernetes: folder in which the command runs. Default: the folder that the
    option --scripts of the site's agent names."""

    base_folder: Annotated[str, Field(min_length=1, max_length=1024)] | None = None
    """At a site without Kubernetes: folder with the site's own copy of the base model, in place of
    `base`."""


class MetricsFilter(Model):
    """The metrics that may leave the site, beside the model's tensors."""

    metrics: Annotated[
        list[MetricName], Field(max_length=20, json_schema_extra={"x-kubernetes-list-type": "set"})
    ]
    """Names of the metrics that may leave the site. The site's agent removes all metrics that
    `metrics` does not name."""


class ConsentSpec(Model):
    """An owner's decision about a training that asks to work with the owner's data."""

    rules = (
        Rule(
            cel="!has(self.allow) || !has(self.refuse)",
            check=lambda spec: spec.allow is None or spec.refuse is None,
            message="allow and refuse exclude each other; remove one of them",
        ),
    )

    allow: Permissions | None = None
    """The training's request that the owner of the data allows. Default: the owner allows no
    request, and no pod starts."""

    refuse: Uid | None = None
    """Uid of a training that the owner refuses. The site's agent does not ask the owner again about
    a refused training."""

    give: SiteSettings = SiteSettings()
    leaves: MetricsFilter | None = None
    """Metrics that may leave the site. Default: all metrics that the script reports may leave."""


class SentCounters(StatusModel):
    """Counters of the task outputs that have left the site. The agent counts an output before it
    sends the first byte, and again if it continues the upload after a restart, so the counters can
    be too high, but not too low."""

    updates: int = 0
    """Number of task outputs that the site has begun to send."""

    bytes: int = 0
    """Size of these outputs, in bytes."""

    last: datetime | None = None
    """Time at which the site began to send its last task output."""


class ConsentStatus(StatusModel):
    """The report of the site's agent to the owner of the data."""

    asked: Permissions | None = None
    """The training's latest request to work with the owner's data. An owner who copies `asked` to
    spec.allow allows exactly what the training requests."""

    state: Literal["Asked", "Allowed", "Refused", "Over"] = "Asked"
    """Asked: the site does not start the requested work yet, and `refusals` says why. Allowed: the
    consent covers the request. Refused: the owner refuses the training. Over: the consent has
    ended."""

    refusals: Annotated[list[MessageText], Field(max_length=REFUSALS_LIMIT)] = []
    """The reasons why the site does not start the work, one sentence for each field that the
    consent does not cover."""

    ledgers: Annotated[dict[str, MessageText], Field(max_length=LEDGERS_LIMIT)] = {}
    """What each privacy ledger of the site had spent when the training last asked for work."""

    sent: SentCounters = SentCounters()
