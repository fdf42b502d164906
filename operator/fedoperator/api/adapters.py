"""spec.adapters and spec.model.base: LoRA adapters, and the frozen model that they adapt."""

from typing import Annotated, Literal

from pydantic import Field

from fedoperator.api.base import ConditionalRule, Model, Rule
from fedoperator.api.field_types import SHARES_NOISE, ObjectName, RelativePath
from fedoperator.api.strategy import AVERAGING
from fedtrain import contract

Rank = Annotated[int, Field(ge=1, le=4096, title="rank")]

USE_FROM = "to continue an earlier training, name it in model.from instead"
_IMPORTS = (
    "(has(self.model.claimName) && !has(self.model.from) && "
    f"!(has(self.model.path) && self.model.path.matches('{contract.GLOBAL_FOLDER_PATTERN}')))"
)


class Adapters(Model):
    """How the aggregator combines LoRA adapters, whose layers each have two factors, A and B."""

    aggregation: Literal["Factors", "Product", "FrozenA"] = "Factors"
    """Factors: average A and B separately. Product: average the products of A and B exactly, then
    reduce the mean to the global adapter's rank; participants may then use different ranks.
    FrozenA: A is the same for all participants and rounds, so averaging B alone is exact."""

    rank: Rank | None = None
    """Rank of the global adapter, which your script gets from fedtrain.adapter_rank(). By default,
    the script chooses the rank."""

    def to_task(self, rank: int | None) -> contract.AdapterSettings:
        """The settings for a participant with its own `rank`, or with the global rank if None."""
        return {"aggregation": self.aggregation, "rank": self.rank if rank is None else rank}


class BaseCopy(Model):
    """A participant's own copy of the base model. All copies must have the same digest."""

    claim_name: ObjectName
    """Name of the PersistentVolumeClaim with the base model, in the namespace of the training."""

    path: RelativePath | None = None
    """Folder of the base model on the claim. Defaults to the claim's root."""

    @property
    def folder(self) -> str:
        """Path of the base model in the participant's containers."""
        return f"{contract.BASE_MOUNT}/{self.path or ''}".rstrip("/")


BaseDigest = Annotated[
    str,
    Field(
        pattern="^sha256:[0-9a-f]{64}$",
        max_length=71,
        title="digest",
        json_schema_extra={"example": "sha256:<64 hex digits>"},
    ),
]
HubName = Annotated[
    str,
    Field(
        pattern="^([A-Za-z0-9_][-A-Za-z0-9_.]*/)?[A-Za-z0-9_][-A-Za-z0-9_.]*$",
        max_length=193,
        title="name of a model",
        json_schema_extra={"example": "HuggingFaceTB/SmolLM2-135M-Instruct"},
    ),
]
Revision = Annotated[
    str,
    Field(
        pattern="^[A-Za-z0-9_][-A-Za-z0-9_.+]*(/[A-Za-z0-9_][-A-Za-z0-9_.+]*)*$",
        max_length=253,
        title="branch, tag or commit",
        json_schema_extra={"example": "main"},
    ),
]


class BaseModel(Model):
    """The pretrained model that scripts load from fedtrain.base_model(), with its tokenizer. Give
    its name on the Hugging Face Hub, or a claim that every participant mounts read-only."""

    rules = (
        Rule(
            cel="has(self.hub) != has(self.claimName)",
            check=lambda base: (base.hub is None) != (base.claim_name is None),
            message="set either hub or claimName",
        ),
        Rule(
            cel="has(self.claimName) || !has(self.path)",
            check=lambda base: base.claim_name is not None or base.path is None,
            message="path requires claimName; remove it, or use claimName",
        ),
        Rule(
            cel="has(self.hub) || !has(self.revision)",
            check=lambda base: base.hub is not None or base.revision is None,
            message="revision requires hub; remove it, or use hub",
        ),
        Rule(
            cel="has(self.hub) || !has(self.secretName)",
            check=lambda base: base.hub is not None or base.secret_name is None,
            message="secretName requires hub; remove it, or use hub",
        ),
    )

    hub: HubName | None = None
    """Name of the model on the Hugging Face Hub. Its safetensors, config and tokenizer are fetched
    once, and status.base records the commit and the digest."""

    revision: Revision | None = None
    """Branch, tag or commit of `hub`. Default: main when the training starts."""

    secret_name: ObjectName | None = None
    """Name of a Secret in the training's namespace for the Job that fetches `hub`. The Job gets
    only the keys HF_TOKEN, HF_ENDPOINT, HTTPS_PROXY, HTTP_PROXY, NO_PROXY, HF_HUB_DOWNLOAD_TIMEOUT
    and HF_HUB_ETAG_TIMEOUT, and ca.crt with the CA of a mirror or proxy. `fedtrain run` takes the
    variables from your shell instead."""

    claim_name: ObjectName | None = None
    """Name of the PersistentVolumeClaim with the base model, in the namespace of the training."""

    path: RelativePath | None = None
    """Folder of the base model on the claim. Defaults to the claim's root."""

    digest: BaseDigest | None = None
    """Digest that the base model's files must have at every participant. Default: the digest of the
    base model at the participant that makes the initial model."""

    @property
    def claim(self) -> BaseCopy | None:
        """The claim and folder with the model, or None if it comes from the hub."""
        if self.claim_name is None:
            return None
        return BaseCopy(claim_name=self.claim_name, path=self.path)


# Shared noise rejects Product itself, and the remedies below would not help there.
_with_product = ConditionalRule(
    f"!has(self.adapters) || self.adapters.aggregation != 'Product' || {SHARES_NOISE} || {{}}",
    lambda spec: not spec.adapters or spec.adapters.aggregation != "Product" or spec.shares_noise,
)
_with_adapters = ConditionalRule("!has(self.adapters) || {}", lambda spec: spec.adapters is None)


_PRODUCT = "the adapter aggregation Product, which changes the basis of A and B every round"

RULES = (
    _with_product(
        "strategy.name",
        f"self.strategy.name in {AVERAGING}",
        lambda spec: spec.strategy.name in AVERAGING,
        "{0} does not work with "
        + _PRODUCT
        + "; use FedAvg or FedProx, or the adapter aggregation "
        "FrozenA",
        "self.strategy.name",
    ),
    _with_product(
        "strategy.normBound",
        "!has(self.strategy.normBound)",
        lambda spec: spec.strategy.norm_bound is None,
        "bounds A and B, but the adapter aggregation Product averages their products; remove it, "
        "or use the adapter aggregation FrozenA",
    ),
    _with_product(
        "compression.codec",
        "!has(self.compression) || !has(self.compression.codec) || "
        "self.compression.codec == 'BFloat16'",
        lambda spec: spec.compression is None or spec.compression.codec in (None, "BFloat16"),
        "{0} does not work with " + _PRODUCT + ": values from earlier updates (error feedback) no "
        "longer fit; use BFloat16, or remove compression",
        "self.compression.codec",
    ),
    _with_product(
        "compression.download",
        "!has(self.compression) || !has(self.compression.download)",
        lambda spec: spec.download_codec is None,
        "patches do not work with " + _PRODUCT + "; remove it, or use the adapter aggregation "
        "FrozenA",
    ),
    _with_product(
        "aggregation.precision",
        "self.aggregation.precision != 'Exact'",
        lambda spec: spec.aggregation.precision != "Exact",
        "Exact works only for sums, and the adapter aggregation Product also factorises them; use "
        "Float32 or Float64",
    ),
    _with_product(
        "optimizerState",
        "self.optimizerState == 'Reset'",
        lambda spec: spec.optimizer_state == "Reset",
        "Keep does not work with " + _PRODUCT + "; use Reset, or the adapter aggregation FrozenA",
    ),
    _with_product(
        "personalization.ditto",
        "!has(self.personalization) || !has(self.personalization.ditto)",
        lambda spec: spec.personalization is None or spec.personalization.ditto is None,
        "does not work with " + _PRODUCT + "; remove it, or use the adapter aggregation FrozenA",
    ),
    _with_adapters(
        "model",
        f"self.adapters.aggregation == 'Factors' || !{_IMPORTS}",
        lambda spec: spec.adapters.aggregation == "Factors" or not spec.model.is_checkpoint,
        "{0} cannot import an adapter; remove claimName and path, and load it in the script, or, "
        + USE_FROM,
        "self.adapters.aggregation",
    ),
    Rule(
        field="model.base.digest",
        cel=f"!has(self.model.base) || has(self.model.base.digest) || !{_IMPORTS}",
        check=lambda spec: (
            spec.model.base is None
            or spec.model.base.digest is not None
            or not spec.model.is_checkpoint
        ),
        message=(
            "is required when the initial model is imported, because no script computes it; "
            + USE_FROM
        ),
    ),
    Rule(
        field="participants",
        cel=(
            "self.participants.all(p, !has(p.adapterRank)) || (has(self.adapters) && "
            "self.adapters.aggregation == 'Product' && has(self.adapters.rank))"
        ),
        check=lambda spec: (
            all(p.adapter_rank is None for p in spec.participants)
            or (
                spec.adapters is not None
                and spec.adapters.aggregation == "Product"
                and spec.adapters.rank is not None
            )
        ),
        message=(
            "adapterRank needs adapters.rank and the adapter aggregation Product; set both, or "
            "remove adapterRank"
        ),
    ),
    _with_adapters(
        "participants",
        "!has(self.adapters.rank) || "
        "self.participants.all(p, !has(p.adapterRank) || p.adapterRank <= self.adapters.rank)",
        lambda spec: (
            spec.adapters.rank is None
            or all((p.adapter_rank or 1) <= spec.adapters.rank for p in spec.participants)
        ),
        "an adapterRank is larger than adapters.rank, which is {0}; use {0} or less",
        "self.adapters.rank",
    ),
    Rule(
        field="participants",
        cel="has(self.model.base) || self.participants.all(p, !has(p.base))",
        check=lambda spec: (
            spec.model.base is not None or all(p.base is None for p in spec.participants)
        ),
        message="base is a copy of model.base, which is missing; add model.base, or remove base",
    ),
)
"""Validation rules between spec.adapters, spec.model.base and other fields of the spec."""
