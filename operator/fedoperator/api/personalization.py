"""spec.personalization, and the rules for models and layers that never leave a participant."""

from typing import Annotated, Any

from pydantic import Field

from fedoperator.api.base import ConditionalRule, Model, Rule
from fedoperator.api.field_types import ALL_HAVE_SCRATCH


class Ditto(Model):
    """A personal model that each participant trains alongside the global model and never uploads.
    Your script passes it to fedtrain.rounds(personal=, personal_optimizer=)."""

    pull: Annotated[float, Field(ge=0, le=1e6, allow_inf_nan=False)]
    """λ: how strongly the personal model is pulled towards the global model that the round began
    with. If `pull` is 0, only the participant's own data shapes the personal model."""


class FineTune(Model):
    """After the last round, each participant fine-tunes the global model for itself and reports its
    metrics before and after. The fine-tuned model stays on its scratch volume. It has no noise, so
    with privacy.budget the metrics stay there too."""

    parameters: Annotated[dict[str, Any], Field(max_length=100)] = {}
    """Parameters for the fine-tuning, which replace those of the same name in spec.parameters.
    With a recipe, they replace its steps, epochs or duration, batchSize, learningRate, schedule and
    warmup. With privacy.budget, learningRate defaults to a third of the recipe's."""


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


_with_local_layers = ConditionalRule(
    "!(has(self.exchange.include) || has(self.exchange.exclude)) || {}",
    lambda spec: not spec.exchange.has_local_layers,
)
_with_ditto = ConditionalRule(
    "!has(self.personalization) || !has(self.personalization.ditto) || {}",
    lambda spec: spec.ditto is None,
)

RULES = (
    _with_local_layers(
        "exchange",
        ALL_HAVE_SCRATCH,
        lambda spec: spec.all_have_scratch,
        "include and exclude keep layers at each participant between rounds; add a scratch volume "
        "to every participant",
    ),
    _with_ditto(
        "personalization.ditto",
        ALL_HAVE_SCRATCH,
        lambda spec: spec.all_have_scratch,
        "keeps a model at each participant between rounds; add a scratch volume to every "
        "participant",
    ),
    _with_local_layers(
        "evaluation.evaluator",
        "!has(self.evaluation) || !has(self.evaluation.evaluator)",
        lambda spec: spec.evaluator is None,
        "lacks the layers that spec.exchange keeps at the participants, so it cannot measure; "
        "remove it, and let the participants evaluate",
    ),
    _with_ditto(
        "evaluation.evaluator",
        "!has(self.evaluation) || !has(self.evaluation.evaluator)",
        lambda spec: spec.evaluator is None,
        "has no personal model to measure for ditto; remove it, and let the participants evaluate",
    ),
)
"""Validation rules between spec.personalization, spec.exchange and other fields of the spec."""
