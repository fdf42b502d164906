"""FederatedTraining, the resource that a user applies."""

import functools
import re
from datetime import timedelta
from typing import Annotated, Any, Literal, Self

from pydantic import ConfigDict, Field, model_serializer, model_validator
from pydantic.alias_generators import to_camel

from fedoperator.api import recipe_fine_tuning, site
from fedoperator.api.adapters import USE_FROM, Adapters, BaseCopy, BaseModel, Rank
from fedoperator.api.aggregation import Aggregation, Compression, codec_settings
from fedoperator.api.base import (
    ATOMIC,
    KEYED_BY_NAME,
    MAX_SAFE_INTEGER,
    Duration,
    Model,
    Name,
    Rule,
    ShortText,
    StatusModel,
    parse_duration,
)
from fedoperator.api.baseline_status import Baseline
from fedoperator.api.field_types import (
    MetricName,
    MountPath,
    ObjectName,
    Quantity,
    RelativePath,
    mount_path_rule,
)
from fedoperator.api.metric_names import guess_less_is_better
from fedoperator.api.network import Network
from fedoperator.api.output import Output
from fedoperator.api.personalization import Ditto, FineTune, Personalization
from fedoperator.api.privacy import HEAD_SAMPLE_RATE, SAMPLE_RATE, Budget, Privacy
from fedoperator.api.recipe import Recipe, RecipeOverride, build_command
from fedoperator.api.scheduling import QUEUE_LABEL, Scheduling
from fedoperator.api.secagg_rules import PartyIdentity
from fedoperator.api.status import AssignedBy, TrainingStatus
from fedoperator.api.strategy import StrategySpec
from fedoperator.api.tracking import Tracking
from fedoperator.api.trainer import Trainer, TrainerFields, TrainerOverride, merge_trainers
from fedtrain.contract import EVALUATE_ONLY, GLOBAL_FOLDER_PATTERN, RECIPE_OPTIONS, CodecSettings

KIND = "FederatedTraining"
PLURAL = "federatedtrainings"


Seed = Annotated[int, Field(ge=-MAX_SAFE_INTEGER, le=MAX_SAFE_INTEGER)]
Id = Annotated[int, Field(ge=1, le=2**31 - 1, title="user or group id other than root's")]


class Stop(Model):
    """Stop the training early, based on a metric that the evaluation reports."""

    rules = (
        Rule(
            cel="has(self.target) || has(self.patience)",
            check=lambda stop: stop.target is not None or stop.patience is not None,
            message="has no stopping condition; add target, patience, or both",
        ),
    )

    metric: MetricName
    """Name of the metric: a key of what the script's evaluate() returns."""

    target: Annotated[float, Field(allow_inf_nan=False)] | None = None
    """The training ends once the metric is at least (Max) or at most (Min) `target`."""

    patience: Annotated[int, Field(ge=1, le=1000)] | None = None
    """Stop after this many consecutive evaluations without a new best value."""

    mode: Literal["Max", "Min"] | None = None
    """Whether larger (Max) or smaller (Min) is better. Defaults to Min for the metrics that
    evaluation.lessIsBetter covers, and to Max for all others."""

    of: Literal["Mean", "Worst", "Best"] = "Mean"
    """Which value counts: the total in status.metrics (Mean), or that of the worst or best
    evaluator. The total is over all records if it comes from counts, else a mean over
    participants."""


class Selection(Model):
    """A random subset of the participants in each round, reproducible from the seed."""

    fraction: Annotated[float, Field(gt=0, le=1)] = 1.0
    """Share of the participants that a round invites, rounded up."""

    minimum: Annotated[int, Field(ge=1, le=1000)] = 1
    """Smallest number of invited participants, even if `fraction` gives a smaller number."""

    seed: Seed = 0
    """Seed of the random selection of participants."""


class Quorum(Model):
    """How many updates a round needs, how long it waits, and what happens if too few arrive."""

    rules = (
        Rule(
            field="deadline",
            cel="!has(self.deadline) || self.deadline.matches('[1-9]')",
            check=lambda quorum: (
                quorum.deadline is None or parse_duration(quorum.deadline) > timedelta()
            ),
            message="{0} is zero; use 1s or more, or leave it out to wait for all participants",
            values=("self.deadline",),
        ),
    )

    minimum: Annotated[int, Field(ge=1, le=1000)] = 1
    """Number of updates that a round needs to produce a global model."""

    deadline: Duration | None = None
    """Time limit for each participant in a round. It starts when all of the participant's pods are
    ready, so time in a queue does not count."""

    on_miss: Literal["Retry", "Fail"] = "Retry"
    """What happens if too few participants report. Retry: the operator keeps the reported updates
    and invites the failed participants again, with as many new participants as the quorum lacks.
    Fail: the training fails."""


class Quarantine(Model):
    """Stop inviting participants that fail in several rounds in a row. If a round has too few
    participants outside quarantine, it also invites those whose quarantine ends first."""

    after: Annotated[int, Field(ge=0, le=1000)] = 3
    """Number of consecutive failed rounds after which a participant is quarantined, or 0 for never.
    A round counts if the participant failed, missed the deadline, or had its update rejected."""

    rounds: Annotated[int, Field(ge=1, le=10000)] = 5
    """Number of rounds that a quarantine lasts. If the participant fails again afterwards, the next
    quarantine starts immediately; an accepted update resets its count of failures."""


class Weight(Model):
    """How much a participant's update counts in the mean of the updates."""

    by: Literal["Samples", "Tokens", "Uniform"] = "Samples"
    """What an update is weighted by: the samples or tokens that the script reports, or Uniform."""

    max: Annotated[int, Field(ge=1, le=MAX_SAFE_INTEGER)] | None = None
    """Largest weight of a participant, in the unit of `by`."""


class Data(Model):
    """The participant's own data, mounted read-only."""

    model_config = ConfigDict(json_schema_extra=ATOMIC)

    rules = (mount_path_rule(),)

    claim_name: ObjectName
    """Name of the PersistentVolumeClaim with the data, in the namespace of the training."""

    mount_path: MountPath = "/data"
    """Path of the data in the participant's containers."""

    @property
    def folder(self) -> str:
        """The folder of the claim that is mounted, or "" for all of it."""
        return ""


# A consent has no subPath, because a site's admission policy allows whole claims.
class ParticipantData(Data):
    """The participant's own data, mounted read-only."""

    sub_path: RelativePath | None = None
    """Folder of the claim to mount, so that participants can share a claim without seeing each
    other's files. Default: the whole claim."""

    @property
    def folder(self) -> str:
        return self.sub_path or ""

    @model_validator(mode="before")
    @classmethod
    def _accept_data(cls, given: object) -> object:
        """Programs may pass a plain `Data`, which was the field's type before 0.4.0."""
        return given.model_dump(by_alias=True, exclude_unset=True) if type(given) is Data else given


class Scratch(Model):
    """The participant's own volume, mounted at /scratch, whose files persist between rounds."""

    model_config = ConfigDict(json_schema_extra=ATOMIC)

    claim_name: ObjectName
    """Name of a PersistentVolumeClaim in the training's namespace. Only this participant may use
    it, and all of its pods mount it at the same time."""


class Participant(Model):
    """A data owner whose pods train the model."""

    rules = (site.PARTICIPANT_RULE,)

    name: Name
    """Name of the participant, as it appears in folder names, rounds and metrics."""

    site: Name | None = None
    """Name of the FederatedSite where the participant trains. The site chooses the data, scratch
    volume and nodes itself. By default, the participant trains in this cluster."""

    trainer: TrainerOverride | None = None
    """Fields of the participant's trainer that differ from spec.trainer."""

    recipe: RecipeOverride | None = None
    data: ParticipantData | None = None
    """Data that the participant trains on. The data never leaves the participant's pods."""

    scratch: Scratch | None = None
    """Volume that keeps the script's state (rnd.state), which otherwise ends with the pods."""

    identity: PartyIdentity | None = None
    base: BaseCopy | None = None
    """The participant's own copy of model.base. By default, it mounts the claim named there."""

    adapter_rank: Rank | None = None
    """Rank of the participant's adapter, to which the global adapter is reduced for it. It cannot
    exceed adapters.rank, which is the default."""

    @property
    def has_scratch(self) -> bool:
        """Whether files persist at the participant between rounds, as they always do at a site."""
        return self.scratch is not None or self.site is not None


class Init(Model):
    """Start from the weights that the training script builds at the first participant. If that is
    at a site which does not deliver them, and the quorum can do without it, the next is asked."""


EarlierName = Annotated[
    str,
    Field(
        pattern=r"^([a-z]([-a-z0-9]*[a-z0-9])?|[^\x00-\x1f]*/[^\x00-\x1f]*)$",
        max_length=1024,
        title="name of a training, or path with a slash",
        json_schema_extra={"example": "first"},
    ),
]


class InitialModel(Model):
    """Source of the initial model: the script, an earlier training, or safetensors files."""

    rules = (
        Rule(
            cel="has(self.claimName) == has(self.path)",
            check=lambda model: (model.claim_name is None) == (model.path is None),
            message=f"claimName and path must be set together; {USE_FROM}",
        ),
        Rule(
            cel=(
                "has(self.claimName) ? !has(self.init) : "
                "has(self.init) || has(self.base) || has(self.from)"
            ),
            check=lambda model: (
                model.init is None
                if model.claim_name is not None
                else model.init is not None or model.base is not None or model.earlier is not None
            ),
            message="set either init, or from, or claimName and path",
        ),
    )

    init: Init | None = None
    earlier: EarlierName | None = Field(default=None, alias="from")
    """Name of an earlier training in this namespace. Its final model is the initial model, whatever
    init, claimName and path say. `fedtrain run` looks in the folders next to --out, and also takes
    the path of an --out folder, such as ./first."""

    claim_name: ObjectName | None = None
    """PersistentVolumeClaim with the initial model, in the training's namespace."""

    path: RelativePath | None = None
    """Path of the initial model on the claim: a safetensors file, the index file of a sharded
    checkpoint, or a folder with either. The folder `global` of another training on its exchange
    volume stands for that training's last model."""

    base: BaseModel | None = None
    """The pretrained model that all participants load. By itself, it implies init."""

    @property
    def imported_claim(self) -> str | None:
        """The claim with the checkpoint to import, if there is one."""
        return self.claim_name if self.earlier is None else None

    @property
    def is_checkpoint(self) -> bool:
        """Whether it is imported from bare tensors, which say nothing of adapters or a base."""
        is_training = re.search(GLOBAL_FOLDER_PATTERN, self.path or "") is not None
        return self.imported_claim is not None and not is_training

    @property
    def is_given(self) -> bool:
        """Whether the initial model exists already, so that no script builds it."""
        return self.earlier is not None or self.claim_name is not None

    @property
    def hub(self) -> str | None:
        """The base model's name on the Hugging Face Hub, if it comes from there."""
        return self.base.hub if self.base else None


Pattern = Annotated[str, Field(min_length=1, max_length=253, title="pattern of names")]
Patterns = Annotated[list[Pattern], Field(min_length=1, max_length=64)]


class Exchange(Model):
    """The shared volume for models and updates, and which tensors are exchanged. Name an existing
    PersistentVolumeClaim, or give the size of a new one."""

    rules = (
        Rule(
            cel="has(self.claimName) != has(self.size)",
            check=lambda exchange: (exchange.claim_name is None) != (exchange.size is None),
            message="set either claimName (existing claim) or size (new claim)",
        ),
    )

    claim_name: ObjectName | None = None
    """Name of an existing PersistentVolumeClaim that all pods can mount at the same time."""

    size: Quantity | None = None
    """Size of the claim to create. The claim outlives the training, because it holds the model."""

    storage_class_name: ObjectName | None = None
    """Storage class of the claim to create. Defaults to the cluster's default storage class."""

    access_modes: Annotated[
        list[Literal["ReadWriteOnce", "ReadWriteMany", "ReadWriteOncePod"]],
        Field(min_length=1, max_length=3, json_schema_extra={"x-kubernetes-list-type": "set"}),
    ] = ["ReadWriteMany"]
    """Access modes of the claim to create. ReadWriteOnce works with any class, but keeps all pods
    on one node."""

    include: Patterns | None = None
    """Patterns (*, ?, [abc]) for the names of the tensors to exchange. Other tensors stay with each
    participant and never reach the exchange volume. By default, all tensors are exchanged."""

    exclude: Patterns | None = None
    """Patterns for tensors that stay with each participant even if `include` matches them."""

    @property
    def has_local_layers(self) -> bool:
        return self.include is not None or self.exclude is not None

    def claim_for(self, training: str) -> str:
        """Name of the exchange volume's claim, whether the user or the operator created it."""
        return self.claim_name or f"{training}-exchange"


class Evaluator(Model):
    """A data owner that evaluates the global models but does not train."""

    name: Name
    """Name of the evaluator; no participant may have the same name."""

    trainer: TrainerOverride | None = None
    """Fields of the evaluator's trainer that differ from spec.trainer."""

    data: ParticipantData | None = None
    """Data on which the evaluator measures the global models."""


_LESS_IS_BETTER = ["loss", "perplexity"]


class MemorizationCheck(Model):
    """Each participant checks whether the model repeats its training records."""

    records: Annotated[int, Field(ge=10, le=10000, title="number of records")] = 200
    """Size of the random samples of training records and of test records. Up to half as many of
    the most duplicated training records are checked as well."""


class Evaluation(Model):
    """Evaluate global models with the script's evaluate(). The last model is always evaluated."""

    rules = (
        Rule(
            field="by",
            cel="!has(self.evaluator) || self.by == 'Participants'",
            check=lambda given: given.evaluator is None or given.by == "Participants",
            message="{0} cannot evaluate together with evaluation.evaluator; remove one of them",
            values=("self.by",),
        ),
    )

    by: ShortText = "Participants"
    """Name of the one participant that evaluates, or Participants for all of them."""

    evaluator: Evaluator | None = None
    """A data owner that evaluates the global models instead of the participants."""

    every: Annotated[int, Field(ge=1, le=10000)] = 1
    """Number of rounds from one evaluation to the next."""

    baselines: (
        Annotated[
            list[Baseline], Field(max_length=2, json_schema_extra={"x-kubernetes-list-type": "set"})
        ]
        | None
    ) = None
    """Models to compare the global model with, in status.baselines. Initial: the model of round 0.
    Alone: after the last round, each participant trains the initial model on its own data for as
    many rounds (with shared noise, at most 10 ordinary ones), and reports only its metrics, or
    keeps them with privacy.budget. This doubles the participants' work."""

    memorization: MemorizationCheck | None = None
    """Checks with each evaluation whether the model repeats training records, for the recipe SFT.
    The passages stay with each participant, and only counts and an AUC become metrics."""

    less_is_better: Annotated[
        list[MetricName], Field(max_length=20, json_schema_extra={"x-kubernetes-list-type": "set"})
    ] = _LESS_IS_BETTER
    """Metrics for which smaller is better, which also decides the worst and best evaluators in the
    status. The default also covers well-known errors such as rmse, mae and wer, and any other list
    replaces all of these. An entry also matches a name that ends with it as a word, so loss covers
    val/loss and personal_loss. For stop.metric, stop.mode takes precedence."""


class Keep(Model):
    """How many global models and updates stay on the exchange volume; older ones are deleted."""

    last: Annotated[int, Field(ge=2, le=10000)] = 3
    """Number of latest global models to keep. It is at least 2, because participants may still be
    evaluating the previous one."""

    updates: Annotated[int, Field(ge=1, le=10000)] = 1
    """Number of latest rounds whose update files stay on the exchange volume."""

    best: Annotated[int, Field(ge=0, le=100)] = 0
    """Number of best global models to keep, however old they are."""

    metric: MetricName | None = None
    """Metric whose total ranks the best models. By default, they are ranked as in spec.stop."""


_DEFAULT_ID = 65532
_IDS = ("run_as_user", "run_as_group", "fs_group")


class Security(Model):
    """User and groups of all pods of a training."""

    rules = (
        Rule(
            field="assignedBy",
            cel="!has(self.assignedBy) || self.assignedBy == 'Spec' || "
            + " && ".join(
                f"(!has(self.{name}) || self.{name} == {_DEFAULT_ID})"
                for name in map(to_camel, _IDS)
            ),
            check=lambda given: (
                given.assigned_by != "Platform"
                or all(getattr(given, name) in (None, _DEFAULT_ID) for name in _IDS)
            ),
            message="Platform ignores runAsUser, runAsGroup and fsGroup; remove them, or use Spec",
        ),
    )

    assigned_by: AssignedBy | None = None
    """Platform: the pods name no user or group, as OpenShift requires, and the other fields are
    ignored. Spec: the other fields apply. Default: Spec if you change one of them, and otherwise
    the chart's trainingPods.securityAssignedBy."""

    run_as_user: Id | None = _DEFAULT_ID
    """User ID of the processes. null leaves an ID to the platform, but `kubectl apply` drops nulls,
    so prefer assignedBy."""

    run_as_group: Id | None = _DEFAULT_ID
    """Group ID of the processes."""

    fs_group: Id | None = _DEFAULT_ID
    """Group ID of the files on volumes."""

    @property
    def ids(self) -> dict[str, int]:
        """The IDs that pods name, as fields of their security context."""
        names = () if self.assigned_by == "Platform" else _IDS
        return {to_camel(name): value for name in names if (value := getattr(self, name))}

    @model_serializer
    def _keep_nulls(self) -> dict[str, int | str | None]:
        """Keep null IDs, because null leaves the choice to the platform."""
        names = _IDS if self.assigned_by is None else ("assigned_by", *_IDS)
        return {to_camel(name): getattr(self, name) for name in names}


class TrainingSpec(Model):
    """Federated training of one model over data that never leaves its owners."""

    rounds: Annotated[int, Field(ge=0, le=10000)]
    """Maximum number of rounds. With 0, nothing is trained, and the initial model is evaluated: by
    all participants, unless `evaluation` says otherwise."""

    trainer: Trainer = Trainer()
    recipe: Recipe | None = None
    participants: Annotated[
        list[Participant],
        Field(min_length=1, max_length=1000, json_schema_extra=KEYED_BY_NAME),
    ]
    """The data owners, each with a unique name."""

    exchange: Annotated[
        Exchange, Field(json_schema_extra={"example": "{size: 10Gi, accessModes: [ReadWriteOnce]}"})
    ]
    stop: Stop | None = None
    privacy: Privacy | None = None
    strategy: StrategySpec = StrategySpec()
    selection: Selection = Selection()
    quorum: Quorum = Quorum()
    weight: Weight = Weight()
    aggregation: Aggregation = Aggregation()
    compression: Compression | None = None
    adapters: Adapters | None = None
    retries: Annotated[int, Field(ge=0, le=100)] = 2
    """Number of retries for each participant in a round. Preemptions, node drains and a full
    exchange volume do not count."""

    quarantine: Quarantine = Quarantine()
    pods: Literal["PerRound", "Resident"] = "PerRound"
    """PerRound: each round gets new pods, so waiting participants hold no resources. Resident: pods
    stay between rounds, and keep what they have imported and loaded, unless Kueue manages them."""

    idle_timeout: Duration | None = None
    """Idle time after which a participant's resident pods are stopped, with one minute to exit. New
    pods start when it is invited again. By default, pods stay until the training ends."""

    model: InitialModel = InitialModel(init=Init())
    parameters: Annotated[dict[str, Any], Field(max_length=100)] = {}
    """Parameters of any kind, which the script reads as rnd.parameters."""

    optimizer_state: Literal["Reset", "Keep"] = "Reset"
    """Reset: the optimizer starts fresh in each round. Keep: it continues from the participant's
    last accepted round, for which the script must pass optimizer= to fedtrain.rounds."""

    seed: Seed = 0
    """Seed of every random generator in every rank, combined with the round and the participant."""

    evaluation: Evaluation | None = None
    personalization: Personalization | None = None
    keep: Keep = Keep()
    output: Output | None = None
    history: Annotated[int, Field(ge=2, le=10000)] = 1000
    """Number of FederatedRounds to keep; older ones are deleted."""

    purpose: Annotated[str, Field(min_length=1, max_length=300)] | None = None
    """Why the model is trained, in a sentence that data owners read before they consent. If this or
    `contact` is set, sites are also told the names of all participants."""

    contact: Annotated[str, Field(min_length=1, max_length=200)] | None = None
    """Who asks the data owners for their consent, and how they can reach that person."""

    share_result: bool | None = None
    """Whether the sites that contributed an update get the final model once the training has
    succeeded. Defaults to true. Even with false, a site gets the models that its tasks need."""

    tracking: Tracking | None = None
    scheduling: Scheduling | None = None
    security: Security = Security()
    network: Network = Network()
    allow_abandoned_until: Annotated[int, Field(ge=1, le=10000)] | None = None
    """With secure aggregation, the last round that may be abandoned without blocking the training.
    A key holder's refusal blocks it if the reason is SetChanged or there is a privacy budget. After
    restoring a backup, set this to the last round that was opened before the restore."""

    suspend: bool = False
    """Set to true to pause the training: running pods stop immediately, and all files are kept. Set
    it back to false to resume in the same round."""

    def participant(self, name: str) -> Participant | None:
        return self.by_name.get(name)

    def site_for(self, name: str) -> str | None:
        """The participant's FederatedSite, or None if it trains in this cluster."""
        participant = self.participant(name)
        return None if participant is None else participant.site

    @functools.cached_property
    def by_name(self) -> dict[str, Participant]:
        """Participants by name, cached because each reconciliation looks them up many times."""
        return {p.name: p for p in self.participants}

    def __copy__(self) -> Self:
        """A copy without the cached `by_name`, because the copy may get other participants."""
        copied = super().__copy__()
        copied.__dict__.pop("by_name", None)
        return copied

    def base_for(self, participant: Participant) -> BaseCopy | None:
        """The claim and folder from which the participant reads the base model, if any."""
        return participant.base or (self.model.base.claim if self.model.base else None)

    @property
    def private_folders(self) -> set[tuple[str, str]]:
        """Each claim that may have a participant's data or state, with the folder that is mounted.
        That is empty for the whole claim."""
        found: set[tuple[str, str]] = set()
        for party in self.parties:
            if party.data is not None:
                found.add((party.data.claim_name, party.data.folder))
            if party.scratch is not None:
                found.add((party.scratch.claim_name, ""))
            for volume in merge_trainers(self.trainer, party.trainer).volumes or ():
                if volume.persistent_volume_claim is not None:
                    found.add((volume.persistent_volume_claim.claim_name, volume.sub_path or ""))
        return found

    @property
    def private_claims(self) -> set[str]:
        return {claim for claim, _ in self.private_folders}

    @property
    def output_needs_base(self) -> bool:
        """Whether spec.output takes anything from the base model, which a mere adapter does not."""
        return self.output is not None and (self.output.merge or self.adapters is None)

    @property
    def output_base(self) -> BaseCopy | None:
        """The claim from which spec.output reads the base model, unless that is from the hub."""
        if self.output is None or not self.output_needs_base or self.model.hub is not None:
            return None
        for party in self.parties:
            # A claim that a participant in this cluster mounts is sure to exist.
            if party.site is None and (copy := self.base_for(party)) is not None:
                return copy
        needs_weights = self.output.merge or (self.recipe is not None and self.recipe.freeze_base)
        return self.model.base.claim if self.model.base and needs_weights else None

    @property
    def only_evaluates(self) -> bool:
        return self.rounds == 0

    @property
    def task_rounds(self) -> int:
        """spec.rounds as tasks carry it, because images and agents of 0.2.0 refuse 0."""
        return max(1, self.rounds)

    @property
    def all_have_scratch(self) -> bool:
        return all(participant.has_scratch for participant in self.participants)

    @property
    def upload_codec(self) -> CodecSettings | None:
        """How updates are encoded, or None for fp32."""
        return self.compression.to_task() if self.compression else None

    @property
    def download_codec(self) -> CodecSettings | None:
        """How patches are encoded, or None if sites download whole models."""
        name = self.compression.download if self.compression else None
        return None if name is None else codec_settings(name)

    @property
    def budget(self) -> Budget | None:
        return self.privacy.budget if self.privacy else None

    @property
    def shares_noise(self) -> bool:
        return self.privacy is not None and self.privacy.noise == "Shared"

    @property
    def sample_rate(self) -> float:
        """With shared noise, the probability with which a round draws each person."""
        default = HEAD_SAMPLE_RATE if self.recipe and self.recipe.freeze_base else SAMPLE_RATE
        return (self.privacy.sample_rate if self.privacy else None) or default

    @property
    def effective_strategy(self) -> StrategySpec:
        """spec.strategy, with the recipe's learning rate for shared noise if it sets none."""
        if not self.shares_noise or self.recipe is None or self.strategy.learning_rate is not None:
            return self.strategy
        rate = self.recipe.info.choose_shared_noise_rate(
            lora=self.adapters is not None, frozen=bool(self.recipe.freeze_base)
        )
        return self.strategy.replace(learning_rate=rate)

    @property
    def roster(self) -> str | None:
        return self.privacy.roster if self.privacy else None

    @property
    def is_rehearsal(self) -> bool:
        return bool(self.privacy and self.privacy.rehearsal)

    @property
    def key_holders(self) -> list[str]:
        """The participants that open the sums of sealed updates, if there are any."""
        return (self.privacy.key_holders if self.privacy else None) or []

    @property
    def ditto(self) -> Ditto | None:
        return self.personalization.ditto if self.personalization else None

    @property
    def fine_tune(self) -> FineTune | None:
        return self.personalization.fine_tune if self.personalization else None

    @property
    def baselines(self) -> list[Baseline]:
        return (self.evaluation.baselines if self.evaluation else None) or []

    @property
    def evaluator(self) -> Evaluator | None:
        return self.evaluation.evaluator if self.evaluation else None

    @property
    def parties(self) -> list[Participant]:
        """The participants and the separate evaluator, whose pods all run the training script."""
        if self.evaluator is None:
            return self.participants
        fields = {name: getattr(self.evaluator, name) for name in ("name", "trainer", "data")}
        return [*self.participants, Participant(**fields)]

    @property
    def parties_by_path(self) -> dict[str, Participant]:
        """`parties` by the path of their fields below spec."""
        paths = [f"participants[{index}]" for index in range(len(self.participants))]
        return dict(zip([*paths, "evaluation.evaluator"], self.parties, strict=False))

    @property
    def trainers_by_path(self) -> dict[str, TrainerFields]:
        """spec.trainer and the overrides of it, by their paths below spec."""
        own = {
            f"{path}.trainer": p.trainer for path, p in self.parties_by_path.items() if p.trainer
        }
        return {"trainer": self.trainer, **own}

    def party(self, name: str) -> Participant | None:
        found = self.participant(name)
        if found is None and self.evaluator is not None and self.evaluator.name == name:
            return self.parties[-1]
        return found

    def less_is_better(self, metric: str) -> bool:
        """Whether a smaller value of the metric is better: as the spec states, or by its name."""
        stated = self.find_stated_direction(metric)
        return bool(guess_less_is_better(metric)) if stated is None else stated

    def find_stated_direction(self, metric: str) -> bool | None:
        """Whether stop.mode or lessIsBetter says that less is better, or None if both are silent.
        The API server stores the default list, so only another list says anything by omission."""
        if self.stop is not None and self.stop.metric == metric and self.stop.mode is not None:
            return self.stop.mode == "Min"
        listed = self.evaluation.less_is_better if self.evaluation else _LESS_IS_BETTER
        if any(re.search(rf"(^|[^A-Za-z0-9]){re.escape(name)}$", metric) for name in listed):
            return True
        return None if set(listed) == set(_LESS_IS_BETTER) else False

    @property
    def memorization(self) -> MemorizationCheck | None:
        return self.evaluation.memorization if self.evaluation else None

    @property
    def stopping(self) -> Stop | None:
        """spec.stop with its mode filled in from lessIsBetter, if the user gave none."""
        if self.stop is None:
            return None
        return self.stop.replace(mode=self._mode(self.stop.metric))

    @property
    def ranking(self) -> Stop | None:
        """The metric and mode by which keep.best ranks models, if the spec names a metric."""
        if self.keep.metric is None:
            return self.stopping
        return Stop(metric=self.keep.metric, mode=self._mode(self.keep.metric), patience=1)

    def _mode(self, metric: str) -> Literal["Max", "Min"]:
        return "Min" if self.less_is_better(metric) else "Max"

    def image_for(self, participant: Participant) -> str | None:
        return (participant.trainer.image if participant.trainer else None) or self.trainer.image

    @property
    def lacks_image(self) -> bool:
        """Whether somebody needs the chart's recipes image."""
        return self.recipe is not None and not all(map(self.image_for, self.parties))

    def trainer_for(self, participant: Participant) -> TrainerFields:
        trainer = merge_trainers(self.trainer, participant.trainer)
        if self.recipe is None:
            return trainer
        args = self.recipe.build_arguments(participant.recipe, lora=self.adapters is not None)
        if self.memorization is not None:
            args += RECIPE_OPTIONS["memorization"].write(self.memorization.records)
        if self.only_evaluates and (self.recipe.labels or self.memorization):
            args.append(EVALUATE_ONLY)
        return trainer.replace(command=build_command(self.recipe.name), args=args)

    @property
    def script_parameters(self) -> dict[str, Any]:
        """What the script reads as rnd.parameters."""
        if self.recipe is None:
            return self.parameters
        return self.recipe.build_parameters(self.task_rounds, lora=self.adapters is not None)

    @property
    def fine_tune_parameters(self) -> dict[str, Any]:
        """What the script reads as rnd.parameters when it fine-tunes the last model."""
        own = self.fine_tune.parameters if self.fine_tune else {}
        if self.recipe is None:
            return {**self.parameters, **own}
        recipe = Recipe.model_validate(recipe_fine_tuning.merge_settings(self.recipe, own))
        built = recipe.build_parameters(self.task_rounds, lora=self.adapters is not None)
        if self.budget is not None and own.get("learningRate") is None:
            built["learningRate"] /= recipe_fine_tuning.PRIVATE_SLOWDOWN
        return built


class Training(StatusModel):
    """A FederatedTraining as read from the cluster: identity, spec and status."""

    name: str
    namespace: str
    uid: str
    generation: int
    resource_version: str = ""
    deleting: bool = False
    spec: TrainingSpec
    status: TrainingStatus = TrainingStatus()

    @classmethod
    def from_object(cls, document: dict[str, Any]) -> "Training":
        """Parse an API object. Raises pydantic.ValidationError if this version cannot read it."""
        meta = document["metadata"]
        return cls(
            name=meta["name"],
            namespace=meta["namespace"],
            uid=meta["uid"],
            generation=meta.get("generation", 1),
            resource_version=meta.get("resourceVersion", ""),
            deleting="deletionTimestamp" in meta,
            spec=TrainingSpec.model_validate(document["spec"]),
            status=TrainingStatus.model_validate(document.get("status") or {}),
        ).with_pins()

    @property
    def queue(self) -> str | None:
        """The LocalQueue that the spec names, or else the training's label."""
        named = self.spec.scheduling.queue_name if self.spec.scheduling else None
        return named or (self.status.labels or {}).get(QUEUE_LABEL)

    @property
    def output_path(self) -> str:
        """The folder of spec.output on its claim."""
        given = self.spec.output.path if self.spec.output else None
        return (given or self.name).rstrip("/")

    def without_output(self) -> Self:
        """The training as sites and cards see it: it has succeeded once its rounds have."""
        output = self.status.output
        if output is None:
            return self
        end = {"phase": "Succeeded", "reason": output.reason, "message": output.message}
        return self.replace(status=self.status.replace(**end))

    def with_pins(self) -> Self:
        """The training with status.recipesImage and status.pods in its spec, so that Jobs, hashes
        and offers are the same as if the user had written them."""
        spec, status = self.spec, self.status
        if status.recipes_image is not None and spec.trainer.image is None:
            spec = spec.replace(trainer=spec.trainer.replace(image=status.recipes_image))
        if status.pods is not None and spec.pods != status.pods:
            spec = spec.replace(pods=status.pods)
        return self if spec is self.spec else self.replace(spec=spec)
