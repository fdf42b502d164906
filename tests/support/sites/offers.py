"""Builds offers of work for a site, and consents that cover them."""

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_permissions import HubBaseModel
from fedoperator.api.trainer import TrainerFields
from fedoperator.protocol.offers import Offer
from fedoperator.sites.records.consent.coverage import Consent, build_request
from fedtrain.contract import ModelRef, ParticipantTask, Role

NOW = datetime(2026, 12, 20, tzinfo=UTC)
PINNED = f"registry.example.com/digits@sha256:{'4' * 64}"
TRAINER: dict[str, Any] = {
    "image": PINNED,
    "command": ["torchrun", "train.py"],
    "args": ["--part", "0"],
    "env": [{"name": "SPLIT", "value": "shards"}],
    "nodes": 2,
    "resources": {"limits": {"nvidia.com/gpu": 4, "memory": "64Gi"}, "requests": {"cpu": 8}},
}


def an_offer(task: dict[str, Any] | None = None, **trainer: Any) -> Offer:
    """An offer to the site hospital-a to train in a round. trainer: fields that differ from
    TRAINER.
    """
    made = ParticipantTask(
        role=Role.TRAIN,
        training="digits",
        uid="4f0c1d2e-0000",
        round=3,
        participant="hospital-a",
        attempt=1,
        output="updates/hospital-a/3/1",
        model=ModelRef(path="global/2/1", digest=f"sha256:{'0' * 64}"),
        parameters={"lr": 0.1, "batch": 64},
        exclude=("head.*", "norm"),
    )
    fields = {name: value for name, value in (TRAINER | trainer).items() if value is not None}
    return Offer(task=replace(made, **(task or {})), trainer=TrainerFields.model_validate(fields))


def a_consent(offer: Offer | None = None, **allow: Any) -> Consent:
    """A consent that covers exactly the offer, except for the given changes in spec.allow."""
    document = build_request(offer or an_offer()).to_dict() | allow
    kept = {name: value for name, value in document.items() if value is not None}
    return Consent(name="digits.hospital-a", spec=ConsentSpec.model_validate({"allow": kept}))


BASE = HubBaseModel(hub="org/tiny", commit="a" * 40, digest=f"sha256:{'d' * 64}", size=2048)
