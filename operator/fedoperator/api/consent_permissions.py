"""What a training asks to do at a site, which is also what a FederatedConsent allows."""

from typing import Annotated, Literal

from pydantic import Field

from fedoperator.api.adapters import BaseDigest, HubName, Revision
from fedoperator.api.base import UID_PATTERN, Model, ShortText
from fedoperator.api.exchange import Patterns
from fedoperator.api.field_types import Quantity, Timestamp
from fedoperator.api.privacy import Budget
from fedoperator.api.secagg_rules import Fingerprint
from fedoperator.api.site import IMAGE_PATTERN
from fedoperator.api.trainer import Argument

SCRIPTS_LIMIT = 500
"""Largest number of files whose digests a FederatedConsent holds."""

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

    command: Annotated[list[Argument], Field(max_length=256)] = []
    """Command that runs on each node."""

    args: Annotated[list[Argument], Field(max_length=256)] = []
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
    """When the consent expires. If unset, it lasts until the FederatedConsent is deleted."""

    @property
    def only_evaluates(self) -> bool:
        """Whether no role trains on the site's data."""
        return "Evaluate" in self.roles and set(self.roles) <= {"Init", "Evaluate"}
