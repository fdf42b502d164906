"""spec.privacy: the differential privacy budget, and rules against settings that would break it.

The participants enforce the budget, with `fedtrain.privacy`; the operator only reports it.
"""

from typing import Annotated, Any, Literal

from pydantic import Field

from fedoperator.api.base import ConditionalRule, Model, Rule
from fedoperator.api.field_types import ALL_HAVE_SCRATCH
from fedoperator.api.secagg_rules import Fingerprint, KeyHolders
from fedoperator.api.strategy import COUNTING

SAMPLE_RATE = 0.25
HEAD_SAMPLE_RATE = 0.5
"""A larger sample gives a slightly better model, and with cached features it costs little."""


class Budget(Model):
    """The (epsilon, delta) differential privacy guarantee for each person over the whole training.
    Each participant trains with DP-SGD, tracks what it has spent, and stops when the budget is used
    up. Metrics have no noise, so they stay on its scratch volume, even those of evaluations."""

    epsilon: Annotated[float, Field(gt=0, le=100, allow_inf_nan=False)]
    """Maximum epsilon per person over all rounds. Smaller is more private and needs more noise."""

    delta: Annotated[float, Field(gt=0, lt=0.01, allow_inf_nan=False)]
    """Probability with which the bound epsilon may fail. Choose a delta below 1 / (10 · n), where n
    is the number of people at the largest participant."""


class Privacy(Model):
    """Protection of the people whose data trains the model."""

    rules = (
        Rule(
            cel="has(self.budget) || has(self.roster)",
            check=lambda privacy: privacy.budget is not None or privacy.roster is not None,
            message="is empty; add a budget, a roster, or both",
        ),
        Rule(
            field="keyHolders",
            cel="!has(self.keyHolders) || has(self.roster)",
            check=lambda privacy: privacy.key_holders is None or privacy.roster is not None,
            message="key holders need the keys of all participants; add the roster",
        ),
        Rule(
            field="noise",
            cel="!has(self.noise) || has(self.budget)",
            check=lambda privacy: privacy.noise is None or privacy.budget is not None,
            message="has no effect without a budget; add one, or remove noise",
        ),
        Rule(
            field="keyHolders",
            cel="!has(self.noise) || self.noise != 'Shared' || "
            "(has(self.keyHolders) && size(self.keyHolders) == 2)",
            check=lambda privacy: privacy.noise != "Shared" or len(privacy.key_holders or ()) == 2,
            message="shared noise needs exactly two key holders; name those of a roster from "
            "`fedtrain keys roster --holders A,B --colluders 1`, and set privacy.roster",
        ),
        Rule(
            field="sampleRate",
            cel="!has(self.sampleRate) || (has(self.noise) && self.noise == 'Shared')",
            check=lambda privacy: privacy.sample_rate is None or privacy.noise == "Shared",
            message="is only for shared noise; set noise: Shared, or remove it and set the batch "
            "size in the recipe or script",
        ),
        Rule(
            field="rehearsal",
            cel="!has(self.rehearsal) || (has(self.noise) && self.noise == 'Shared')",
            check=lambda privacy: privacy.rehearsal is None or privacy.noise == "Shared",
            message="is only for shared noise; set noise: Shared, or remove it",
        ),
    )

    budget: Budget | None = None
    noise: Literal["Local", "Shared"] | None = None
    """Who adds the budget's noise. With Local, each participant adds all of it. With Shared, a
    round is one step on everybody's data and each participant adds a share, which makes a much
    better model but relies on one of two key holders being honest. Default: Local."""

    sample_rate: Annotated[float, Field(gt=0, le=1, allow_inf_nan=False)] | None = None
    """With shared noise, the probability with which a round draws each person. Default: 0.25, or
    0.5 with recipe.freezeBase."""

    rehearsal: bool | None = None
    """Whether this only rehearses shared noise, with throwaway keys that one person has made for
    all participants, as `fedtrain init --epsilon` does. The noise is real, but the model has no
    guarantee, and no site can take part."""

    roster: Fingerprint | None = None
    """Fingerprint of the roster (all participants' public keys), as `fedtrain keys roster` prints
    it. With a roster, participants sign their updates, and `fedtrain models verify` shows who
    contributed to a model."""

    key_holders: KeyHolders | None = None
    """The roster's two or three key holders. They turn on secure aggregation: the coordinator sees
    only the sum of a round's updates. Two are recommended: both must open the sum, so one honest
    holder protects the updates, and a round waits for both. Of three, any two open the sum, so one
    may be absent, but a dishonest coordinator with one holder's key can read a single update.
    Default: no secure aggregation."""


_with_budget = ConditionalRule(
    "!has(self.privacy) || !has(self.privacy.budget) || {}", lambda spec: spec.budget is None
)


def _participants_evaluate(spec: Any) -> bool:
    return spec.evaluation is not None and spec.evaluator is None


_NO_PARTICIPANT_EVALUATES = "!has(self.evaluation) || has(self.evaluation.evaluator)"
_NEEDS_EVALUATOR = (
    "needs metrics, which participants do not send with privacy.budget; add evaluation.evaluator "
    "with held-out data"
)

RULES = (
    _with_budget(
        "privacy.budget",
        ALL_HAVE_SCRATCH,
        lambda spec: spec.all_have_scratch,
        "each participant keeps a ledger of the budget spent; add a scratch volume to every "
        "participant",
    ),
    _with_budget(
        "stop",
        f"!has(self.stop) || {_NO_PARTICIPANT_EVALUATES}",
        lambda spec: spec.stop is None or not _participants_evaluate(spec),
        f"{_NEEDS_EVALUATOR}, or remove stop",
    ),
    _with_budget(
        "keep.best",
        f"self.keep.best == 0 || {_NO_PARTICIPANT_EVALUATES}",
        lambda spec: not spec.keep.best or not _participants_evaluate(spec),
        f"{_NEEDS_EVALUATOR}, or use 0",
    ),
    _with_budget(
        "strategy.name",
        f"!(self.strategy.name in {COUNTING})",
        lambda spec: spec.strategy.name not in COUNTING,
        f"{' and '.join(COUNTING)} do not work with privacy.budget; use another strategy, such as "
        "FedAvg or FedProx",
    ),
    _with_budget(
        "weight.by",
        "!has(self.weight.by) || self.weight.by != 'Tokens'",
        lambda spec: spec.weight.unit != "Tokens",
        "Tokens does not work with privacy.budget, with which participants report only a noisy "
        "number of people; use Samples or Uniform",
    ),
    _with_budget(
        "personalization.ditto",
        "!has(self.personalization) || !has(self.personalization.ditto)",
        lambda spec: spec.ditto is None,
        "trains a second model in each round, which privacy.budget does not cover; use fineTune",
    ),
)
"""Validation rules between spec.privacy and other fields of the spec."""
