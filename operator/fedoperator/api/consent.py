"""FederatedConsent, in which a data owner decides what a training may do at their site.

The site's agent writes the training's request into the status, and the owner answers in the spec.
Without Kubernetes, a FederatedConsent is a YAML file in the agent's folder.
"""

import re
from datetime import datetime
from typing import Annotated, Literal

from pydantic import Field

from fedoperator.api.activity import MAX_TASKS, TaskActivity
from fedoperator.api.adapters import BaseCopy, BaseDigest, HubName, Revision
from fedoperator.api.base import (
    KEYED_BY_NAME,
    UID_PATTERN,
    Duration,
    MessageText,
    Model,
    Name,
    Rule,
    ShortText,
    StatusModel,
)
from fedoperator.api.fast_network import FastNetwork
from fedoperator.api.field_types import (
    MetricName,
    ObjectName,
    Quantity,
    Timestamp,
    cel_is_not_reserved,
    is_reserved_env,
)
from fedoperator.api.guarantee import Exposure
from fedoperator.api.pod_metadata import PodIdentity
from fedoperator.api.privacy import Budget
from fedoperator.api.recipe_columns import ColumnRoles, Encoding
from fedoperator.api.recipe_columns import Text as ColumnName
from fedoperator.api.recipe_labels import LabelMap
from fedoperator.api.secagg_rules import Fingerprint, PartyIdentity
from fedoperator.api.site import IMAGE_PATTERN, MAX_ROSTER_LENGTH
from fedoperator.api.trainer import Labels, PullSecret, Toleration
from fedoperator.api.training import Data, Patterns, Scratch

KIND = "FederatedConsent"
PLURAL = "federatedconsents"

BLOCKERS_LIMIT = 64
"""Largest number of blockers in the status of a FederatedConsent."""

DEFAULT_LEDGER = "default"
"""Name of the privacy ledger in which a training counts unless its consent names another."""

LEDGERS_LIMIT = 64
"""Largest number of privacy ledgers in the status of a FederatedConsent."""

MEMBERS_LIMIT = 1000
"""Largest number of members in the status of a FederatedConsent."""

SCRIPTS_LIMIT = 500
"""Largest number of files whose digests a FederatedConsent holds."""

TRIAL_TIME_LIMIT = "10m"

NO_ROSTER = "none"
"""The value of status.context.siteRoster at a site that has accepted no roster."""

RoleName = Literal["Init", "Train", "Evaluate", "Personalize", "Open", "Alone"]
Text = Annotated[str, Field(max_length=8192)]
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
    """Patterns for the tensors that may leave the site. A training is covered only if every pattern
    in its spec.exchange.include is listed here. By default, all tensors may leave."""

    exclude: Patterns | None = None
    """Patterns for the tensors that must stay at the site. A training is covered only if its
    spec.exchange.exclude has all of them."""


class TaskLimits(Model):
    """The limits for one task of a training at the site: its pods, ranks and resources."""

    nodes: Annotated[int, Field(ge=1, le=1024)] = 1
    """Largest number of pods of one task."""

    processes_per_node: Annotated[int, Field(ge=1, le=64)] | None = None
    """Largest number of ranks in each pod. Default: one rank for each accelerator in `resources`,
    or one rank without accelerators."""

    resources: Annotated[dict[str, Quantity], Field(max_length=16)] = {}
    """Highest limit that a pod may have for each resource. If you list cpu, memory or
    ephemeral-storage, the training must set a limit for it; if you do not, pods may use any amount.
    GPUs and other extended resources are allowed only if listed."""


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


class SharedNoise(Model):
    """Lets the site add only its share of the budget's noise, under the roster that it has
    accepted. What the site's updates would reveal if secure aggregation failed depends on both
    numbers, so the consent covers no others, and must also name `budget` and `roster`. Default: the
    site must add all the noise itself."""

    sample_rate: Annotated[float, Field(gt=0, le=1, allow_inf_nan=False, strict=True)]
    """Probability with which a round draws each person."""

    rounds: Annotated[int, Field(ge=1, lt=10**9)]
    """Number of rounds that the budget is made for. The site takes part in no later round."""


class Permissions(Model):
    """What a training asks to do with the owner's data. Asking for more needs a new consent."""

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

    scripts: Annotated[dict[str, BaseDigest], Field(max_length=SCRIPTS_LIMIT)] | None = None
    """Without Kubernetes: the digest of each `*.py` file in and below the command's working
    directory, and of the other scripts and settings that the command names, by path. If one of them
    changes or a script is added, the agent asks again. By default, the scripts may change."""

    base: HubBaseModel | None = None
    """The training's base model, if it names one with spec.model.base.hub. Default: the consent
    covers no such training, and the site downloads no base model."""

    roles: Annotated[
        list[RoleName],
        Field(min_length=1, max_length=6),
    ]
    """Tasks that the site may run. Init: create the initial model, which leaves once and without
    noise; a script can read the site's data for it, but a recipe cannot. Train: train the global
    model on the site's data. Evaluate: measure it on that data. Personalize: train and measure a
    model that never leaves the site. Open: as a key holder, open the sum of a round's masked
    updates. Alone: repeat all rounds on the site's data only, as a baseline, and send just the
    metrics. Neither Train nor Personalize covers Alone, so it needs its own consent. With a privacy
    budget, the results of Personalize and Alone stay at the site, metrics included."""

    parameters: Annotated[list[ShortText], Field(max_length=200)] = []
    """Names of the parameters that the script gets. Their values may change in each round."""

    tensors: TensorNames | None = None
    """Names of the tensors that may leave the site. Default: all tensors of the model may leave."""

    counts: bool | None = None
    """Whether an evaluation may send counts of right and wrong predictions by label, or sums over
    generated answers, unless spec.leaves decides that. `fedtrain consent` sets it if its question
    names them. By default, they stay at the site."""

    budget: Budget | None = None
    """Largest privacy budget that the training may have. A training with a larger epsilon or delta,
    or with no budget, is not covered. By default, no budget is required."""

    shared_noise: SharedNoise | None = None

    roster: Fingerprint | None = None
    """Fingerprint of the roster (all participants' public keys) for which this site signs updates.
    A training with another roster, or with none, is not covered. If the roster names key holders,
    every update is masked before it leaves the site. By default, any roster or none is allowed."""

    most: TaskLimits = TaskLimits()

    until: Timestamp | None = None
    """When the consent expires. By default, it lasts until the FederatedConsent is deleted."""

    @property
    def only_evaluates(self) -> bool:
        """Whether no role trains on the site's data."""
        return "Evaluate" in self.roles and set(self.roles) <= {"Init", "Evaluate"}


_VARIABLE = "^[A-Za-z_][A-Za-z0-9_.-]*$"


def _is_settable(name: str) -> bool:
    return re.fullmatch(_VARIABLE, name) is not None and not is_reserved_env(name)


class SiteTrainer(FastNetwork, PodIdentity):
    """Fields of spec.trainer that a site sets itself, instead of the training, on top of its own
    chart's trainingPods. Annotations that attach networks, resourceClaims and ipcLock need the
    chart's value site.fastNetworks."""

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
    """Size of /dev/shm. Default: 64 MiB, or with several GPUs in a pod, the chart's
    trainingPods.sharedMemoryPerGpu for each."""


class Person(Model):
    """Who counts as one person in the data of a recipe. It replaces the training's columns.patient
    and oneRecordPerPatient, and while it is set, no other command than the recipe starts. Default:
    what the arguments in `allow` say."""

    rules = (
        Rule(
            cel="has(self.column) != (has(self.oneRecordEach) && self.oneRecordEach)",
            check=lambda person: (person.column is not None) != bool(person.one_record_each),
            message="set either column or oneRecordEach: true",
        ),
    )

    column: ColumnName | None = None
    """Column that has the same value in all records of one person."""

    one_record_each: bool | None = None
    """States that nobody has two records; in a CoNLL file, that means two sentences, except
    within one document. A column named patient is still used if there is one."""


class SiteSettings(Model):
    """What the site adds to the training's request, such as the claim with its data. The training's
    cluster never sees these fields."""

    rules = (
        Rule(
            field="env",
            cel=(
                f"!has(self.env) || self.env.all(name, name.matches('{_VARIABLE}') "
                f"&& {cel_is_not_reserved('name')})"
            ),
            check=lambda given: all(map(_is_settable, given.env)),
            message=("a variable's name is invalid, or reserved by fedtrain; use another name"),
        ),
    )

    data: Data | None = None
    """PersistentVolumeClaim with the data that the participant trains on, mounted read-only."""

    scratch: Scratch | None = None
    """PersistentVolumeClaim for files that stay at the site from round to round."""

    ledger: Name | None = None
    """Privacy ledger in which the training counts, if you keep separate ledgers for separate groups
    of people. It needs a limit, which `fedtrain privacy limit` sets. Default: the ledger named
    default, which all participants at the site share."""

    person: Person | None = None

    columns: ColumnRoles | None = None
    """Names of your columns for a recipe. They replace the training's names for the same roles, and
    those that cannot be combined with them. While this is set, no other command starts."""

    label_map: LabelMap | None = None
    """Maps words in your data to the labels of a recipe, in addition to the training's labelMap,
    over which it takes precedence. While this is set, no other command starts."""

    encoding: Encoding | None = None
    """Encoding of your text files for a recipe, such as gb18030. It replaces the training's. While
    this is set, no other command starts."""

    base: BaseCopy | None = None
    """PersistentVolumeClaim with the site's own copy of the base model. A training that has a base
    model needs it, unless the model is in `allow.base`."""

    identity: PartyIdentity | None = None

    env: Annotated[dict[str, Text], Field(max_length=128)] = {}
    """Environment variables that the site adds. They override those of the training."""

    trainer: SiteTrainer = SiteTrainer()

    folder: Annotated[str, Field(min_length=1, max_length=1024)] | None = None
    """Without Kubernetes: working directory of the command. Defaults to the agent's --scripts."""

    base_folder: Annotated[str, Field(min_length=1, max_length=1024)] | None = None
    """Without Kubernetes: folder with the site's copy of the base model, in place of `base`."""


class MetricsFilter(Model):
    """The metrics that may leave the site, beside the model's tensors."""

    metrics: Annotated[
        list[MetricName], Field(max_length=20, json_schema_extra={"x-kubernetes-list-type": "set"})
    ]
    """Names of the metrics that may leave the site. The agent removes all others. Counts of
    right and wrong predictions by label, and sums over generated answers, leave only if you list
    `counts`."""


class CheckRequest(Model):
    """The owner's request to try a training once, which `fedtrain site check` writes and removes.
    It allows no task of the training, and nothing that the trial produces leaves the site."""

    id: Name
    """Identifies the request. The agent runs one trial for each id."""

    allow: Permissions
    """The request of the coordinator that the trial may run."""

    give: SiteSettings = SiteSettings()
    """What the trial gets, in place of spec.give. Its scratch and ledger are always temporary."""

    time_limit: Duration = TRIAL_TIME_LIMIT
    """How long the script may run."""

    share: bool = False
    """Whether to tell the coordinator that the trial has passed or failed."""


class ShownRequest(Model):
    """What the request said besides its terms when the owner answered, which `fedtrain consent` and
    the web page copy from status.context for the audit log."""

    training: Uid
    """UID of the training."""

    coordinator: MessageText | None = None
    """Address of the coordinator's gateway."""

    purpose: MessageText | None = None
    """The stated purpose. If the coordinator states another one, the site asks again."""

    contact: MessageText | None = None
    """The stated contact. If the coordinator states another one, the site asks again."""

    members: Annotated[list[ShortText], Field(max_length=MEMBERS_LIMIT)] | None = None
    """All participants of the training."""

    key_holders: Annotated[list[ShortText], Field(max_length=3)] | None = None
    """Its key holders."""

    rounds: Annotated[int, Field(ge=0, le=2**53)] | None = None
    """Number of rounds that the coordinator planned."""

    shares_result: bool | None = None
    """Whether the coordinator said that it would offer the final model."""

    restore: ShortText | None = None
    """Confirms the consent after the restore that status.context.restore names."""

    probes: bool | None = None
    """Whether the request said that the site runs the first task up to its first step, to answer
    whether it is ready. Without this, it answers from the consent and the ledger alone."""


class ConsentSpec(Model):
    """An owner's decision about a training that asks to work with the owner's data."""

    rules = (
        Rule(
            cel="!has(self.allow) || !has(self.refuse)",
            check=lambda spec: spec.allow is None or spec.refuse is None,
            message="allow and refuse are mutually exclusive; remove one",
        ),
    )

    allow: Permissions | None = None
    """The request that the owner allows. Without it, no pod starts."""

    refuse: Uid | None = None
    """UID of a training that the owner refuses. The agent does not ask about it again."""

    give: SiteSettings = SiteSettings()
    leaves: MetricsFilter | None = None
    """Metrics that may leave the site. Default: all metrics that the script reports may leave."""

    live_loss: bool | None = None
    """Whether the coordinator may watch the training loss during a round. The loss still stays at
    the site with a privacy budget, with secure aggregation, and if `leaves` does not list `loss`.
    By default, the coordinator sees only steps, speed, GPU memory and times."""

    shown: ShownRequest | None = None

    accepted_roster: Fingerprint | None = None
    """On a cluster: fingerprint of the roster that the site has accepted, which `fedtrain site
    roster` and `fedtrain consent` write. An invited site starts no task of another roster."""

    check: CheckRequest | None = None

    @property
    def allows_live_loss(self) -> bool:
        if self.allow is None or self.allow.budget is not None:
            return False
        return bool(self.live_loss) and (self.leaves is None or "loss" in self.leaves.metrics)

    @property
    def allows_counts(self) -> bool:
        """Whether counts may leave. They tell more than the scores that follow from them,
        so the consent has to name them, which those from before 0.3.0 do not."""
        if self.allow is None or self.allow.budget is not None:
            return False
        return bool(self.allow.counts) if self.leaves is None else "counts" in self.leaves.metrics


class SentCounters(StatusModel):
    """Counters of the task outputs that have left the site. The agent counts an output before it
    sends the first byte, and again if it continues the upload after a restart, so the counters can
    be too high, but not too low. They start again once the owner allows a new training of the same
    name; `fedtrain site log` lists the outputs of all trainings."""

    training: Uid | None = None
    """UID of the training whose outputs are counted."""

    updates: int = 0
    """Number of task outputs that the site has begun to send."""

    bytes: int = 0
    """Size of these outputs, in bytes."""

    last: datetime | None = None
    """Time at which the site began to send its last task output."""

    earlier: int | None = None
    """Number of task outputs that the site sent for earlier trainings of the same name."""


class NetworkReport(StatusModel):
    """On a cluster: whether the NetworkPolicy that keeps a script from sending data out is
    enforced. The agent measures that with a test pod, and does not tell the coordinator."""

    verdict: Literal["Enforced", "OpenAtStart", "NotEnforced", "NotChecked"] = "NotChecked"
    """Enforced: the pod could open an allowed connection, but not a forbidden one. OpenAtStart: it
    could open the forbidden one only at first. NotEnforced: it could keep doing so. NotChecked:
    nothing is known. Unless it is Enforced, assume that the script can send your data anywhere."""

    message: MessageText | None = None
    """Why the verdict is NotChecked."""

    time: datetime | None = None
    """When the check ended."""


class RequestContext(StatusModel):
    """Facts that help the owner judge the latest request."""

    coordinator: MessageText | None = None
    """Address of the coordinator's gateway."""

    purpose: MessageText | None = None
    """The training's `spec.purpose`, in the coordinator's words."""

    contact: MessageText | None = None
    """The training's `spec.contact`, in the coordinator's words."""

    members: Annotated[list[ShortText], Field(max_length=MEMBERS_LIMIT)] | None = None
    """All participants of the training. Unless `isRosterRead`, the coordinator has stated them."""

    shares_result: bool | None = None
    """Whether the coordinator says that it will offer the final model to the sites."""

    proposed_roster: Annotated[str, Field(max_length=MAX_ROSTER_LENGTH)] | None = None
    """The roster that the gateway has sent. It has no effect until the owner accepts it."""

    identity_folder: Text | None = None
    """Without Kubernetes: the folder with the site's signing key, if a roster is proposed."""

    rounds: int | None = None
    """Number of rounds that the coordinator plans; 0 if it only evaluates a model."""

    key_holders: Annotated[list[ShortText], Field(max_length=3)] | None = None
    """Key holders of a training with a roster. If the list is empty, updates are only signed."""

    is_roster_read: bool | None = None
    """Whether `keyHolders` comes from the site's own copy of the roster. Otherwise the coordinator
    has stated them."""

    site_roster: ShortText | None = None
    """Fingerprint of the roster that the site has accepted, or `none`, if the agent knows it."""

    minimum: int | None = None
    """With `colluders`: the fewest updates in a sum that the key holders open."""

    colluders: int | None = None
    """The most participants that may collude, if the site's own copy of the roster has been read
    and allows shared noise."""

    exposure: Exposure | None = None

    scripts_folder: Text | None = None
    """Without Kubernetes: working directory of the command."""

    has_unchecked_scripts: bool | None = None
    """Without Kubernetes: whether that directory is too large for `scripts` to cover all of it."""

    data_folder: Text | None = None
    """Without Kubernetes: the agent's own variable DATA, which the script inherits by default."""

    can_set_person: bool | None = None
    """Whether the agent follows person, columns and labelMap in spec.give, and spec.allow.counts,
    which agents before 0.3.0 reject."""

    can_set_live_loss: bool | None = None
    """Whether the agent follows spec.liveLoss, which agents before 0.4.0 reject. Their CRD drops
    both fields."""

    can_set_encoding: bool | None = None
    """Whether the agent follows spec.give.encoding, which agents before 0.4.0 reject."""

    can_keep_request: bool | None = None
    """Whether the agent follows spec.shown and spec.acceptedRoster, which agents before 0.5.0
    reject."""

    restore: ShortText | None = None
    """Identifies the last restore from a backup that the agent has noticed. A consent then covers
    nothing unless it has the same value in spec.shown.restore."""

    probes: bool | None = None
    """Whether the agent would run the first task up to its first step; see spec.shown.probes."""

    follows_other_folder: bool | None = None
    """Whether a site of this name has taken part before with another folder or volume. It is set
    until the owner first answers a request."""

    exceeds_limit: bool | None = None
    """Whether the site's privacy limit leaves too little room for the training's budget."""

    network: NetworkReport | None = None

    def hide_claim(self, text: str, fingerprint: str | None) -> str:
        """Remove the request's fingerprint while it is only the coordinator's claim. An owner who
        read that out would vouch for a roster that their site has not checked."""
        if fingerprint and self.proposed_roster and self.site_roster != fingerprint:
            return text.replace(fingerprint, "(not accepted yet)")
        return text


class AllowedTraining(StatusModel):
    """Facts about the training in spec.allow, with which later requests are compared."""

    training: Uid
    """Uid of the training."""

    since: datetime | None = None
    """When the agent first saw the consent."""

    key_holders: Annotated[list[ShortText], Field(max_length=3)] | None = None
    """Its key holders, as in `context`."""


class CheckReport(StatusModel):
    """The progress or the outcome of the last trial that spec.check has requested."""

    id: ShortText
    """Id of the request."""

    state: Literal["Running", "Passed", "Failed", "Stopped"] = "Running"
    """Stopped: the trial has ended without showing whether the training would work."""

    reason: ShortText | None = None
    """Why the trial has failed or stopped, as one CamelCase word."""

    message: MessageText | None = None
    """What the trial is doing, or why it has failed or stopped."""

    findings: Annotated[list[MessageText], Field(max_length=32)] = []
    """What the trial has measured, one line for each topic."""

    has_unknown_labels: bool | None = None
    """Whether the data has labels that the recipe does not know, if the recipe has said."""

    details: Text | None = None
    """File in the agent's folder with what may quote data, such as an example record."""


class SiteActivity(StatusModel):
    """How far the site's tasks are. It is for the owner, so it also has what may not leave the
    site, such as steps and loss under a privacy budget. On a cluster, it lists the tasks that have
    run for 30 seconds, and the agent changes it at most that often."""

    updated_at: datetime
    """When the agent last refreshed this."""

    summary: ShortText = ""
    """Stage and step of the first entry of `tasks`, like Training 1200/4580."""

    tasks: Annotated[list[TaskActivity], Field(max_length=MAX_TASKS)] = []
    """The running tasks that report their progress, those of the newest round first."""


class MissingTraining(StatusModel):
    """An earlier training that the privacy ledger lacks, with the values that `fedtrain privacy
    charge` needs."""

    name: ShortText
    """Name of the training."""

    uid: ShortText
    """UID of the training."""

    participant: ShortText
    """The site's name in the training."""

    epsilon: float
    """Epsilon of its privacy budget."""

    delta: float
    """Delta of its privacy budget."""

    shares_noise: bool = False
    """Whether it had shared noise."""


class Blocker(StatusModel):
    """One reason why the site does not start the requested work."""

    reason: ShortText
    """The cause as one CamelCase word, such as Unanswered or NoBudget."""

    message: MessageText
    """The cause in words. The coordinator sees only the message of the first blocker."""

    remedy: MessageText | None = None
    """What the owner can do about it."""

    details: Annotated[list[MessageText], Field(max_length=BLOCKERS_LIMIT)] = []
    """Further facts for the owner, such as the names of changed scripts."""

    missing: MissingTraining | None = None


class ConsentStatus(StatusModel):
    """The report of the site's agent to the owner of the data."""

    asked: Permissions | None = None
    """The training's latest request. Copy it to spec.allow to allow exactly what it asks for."""

    context: RequestContext | None = None

    allowed: AllowedTraining | None = None

    state: Literal["Asked", "Allowed", "Refused", "Over"] = "Asked"
    """Asked: the site does not start the requested work yet, and `blockers` says why. Allowed: the
    consent covers the request. Refused: the owner refuses the training. Over: the consent has
    ended."""

    blockers: Annotated[list[Blocker], Field(max_length=BLOCKERS_LIMIT)] = []
    """Why the site does not start the work, such as each field that the consent does not cover."""

    refusals: Annotated[list[MessageText], Field(max_length=BLOCKERS_LIMIT)] = []
    """The texts of `blockers`, as a list of lines."""

    waiting: MessageText | None = None
    """On a cluster: why the pods of the latest task have not started, such as a claim that has no
    volume or is on another node. The coordinator learns at most the reason before the colon."""

    ledgers: Annotated[dict[str, MessageText], Field(max_length=LEDGERS_LIMIT)] = {}
    """What each privacy ledger of the site had spent when the training last asked for work."""

    resident: Duration | None = None
    """How long the script of a training with resident pods may keep running after a task, as set by
    `fedtrain site run --resident` or site.resident in the chart. If unset, it is not kept."""

    activity: SiteActivity | None = None

    sent: SentCounters = SentCounters()

    log: ShortText | None = None
    """Number and digest of an entry of the site's audit log. One of the site's consents holds the
    last entry, so that `fedtrain site log --verify` notices if the log's end is changed."""

    check: CheckReport | None = None
