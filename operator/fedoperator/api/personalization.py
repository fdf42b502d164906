"""The field spec.personalization, and validation rules about models and layers that never leave a
participant."""

from typing import Annotated, Any

from pydantic import Field

from fedoperator.api.base import Model, Rule


class Ditto(Model):
    """A personal model that each participant trains beside the global model and never sends to the
    aggregator. The training script passes the personal model to fedtrain.rounds(personal=,
    personal_optimizer=)."""

    pull: Annotated[float, Field(ge=0, le=1e6, allow_inf_nan=False)]
    """λ: how strongly the personal model is pulled towards the global model that the round began
    with. If `pull` is 0, only the participant's own data shapes the personal model."""


class FineTune(Model):
    """After the last round, each participant trains the global model once more for itself. The
    participant reports the metrics before and after the fine-tuning; the fine-tuned model stays on
    the participant's scratch volume."""

    parameters: Annotated[dict[str, Any], Field(max_length=100)] = {}
    """Parameters for the fine-tuning, which replace those of the same name in spec.parameters."""


class Personalization(Model):
    """Models that each participant trains for itself."""

    rules = (
        Rule(
            cel="has(self.ditto) || has(self.fineTune)",
            check=lambda personal: personal.ditto is not None or personal.fine_tune is not None,
            message="is empty; add ditto, fineTune, or both",
        ),
    )

    ditto: Ditto | None = None
    fine_tune: FineTune | None = None


def _everybody_has_scratch(spec: Any) -> bool:
    return all(participant.has_scratch for participant in spec.participants)


_SCRATCH = "self.participants.all(p, has(p.scratch) || has(p.site))"
_HAS_LOCAL_LAYERS = "has(self.exchange.include) || has(self.exchange.exclude)"

RULES = (
    Rule(
        field="exchange",
        cel=f"!({_HAS_LOCAL_LAYERS}) || {_SCRATCH}",
        check=lambda spec: not spec.exchange.has_local_layers or _everybody_has_scratch(spec),
        message=(
            "include and exclude keep layers at each participant between rounds; give every "
            "participant a scratch to store them"
        ),
    ),
    Rule(
        field="personalization.ditto",
        cel=f"!has(self.personalization) || !has(self.personalization.ditto) || {_SCRATCH}",
        check=lambda spec: spec.ditto is None or _everybody_has_scratch(spec),
        message=(
            "keeps a model at each participant between rounds; give every participant a scratch "
            "to store it"
        ),
    ),
    Rule(
        field="evaluation.evaluator",
        cel=f"!({_HAS_LOCAL_LAYERS}) || !has(self.evaluation) || !has(self.evaluation.evaluator)",
        check=lambda spec: not spec.exchange.has_local_layers or spec.evaluator is None,
        message=(
            "lacks the layers that spec.exchange keeps at the participants, so it cannot measure; "
            "remove it, and let the participants evaluate"
        ),
    ),
    Rule(
        field="evaluation.evaluator",
        cel=(
            "!has(self.personalization) || !has(self.personalization.ditto) || "
            "!has(self.evaluation) || !has(self.evaluation.evaluator)"
        ),
        check=lambda spec: spec.evaluator is None or spec.ditto is None,
        message=(
            "has no personal model to measure for ditto; remove it, and let the participants "
            "evaluate"
        ),
    ),
)
"""Validation rules between spec.personalization, spec.exchange and other fields of the spec."""
