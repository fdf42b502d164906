"""The field spec.privacy: the privacy budget of each patient, and validation rules against settings
that would exceed the budget.

The package `fedtrain.privacy`, which runs at the participants, keeps their training within the
privacy budget. The operator shows how much of the privacy budget the participants' patients have
spent.
"""

from collections.abc import Callable
from typing import Annotated, Any

from pydantic import Field

from fedoperator.api.base import Model, Rule
from fedoperator.api.secure_aggregation import Fingerprint, KeyHolders
from fedoperator.api.strategy import COUNTING


class Budget(Model):
    """The most that the whole training may reveal about each patient, as (epsilon, delta)
    differential privacy. Each participant adds noise to its training and counts how much of the
    budget its patients have spent. A participant trains no further once the budget is spent. The
    participants' metrics have no noise, so they stay on their scratch volumes, also those of
    evaluations."""

    epsilon: Annotated[float, Field(gt=0, le=100, allow_inf_nan=False)]
    """Largest epsilon of each patient over all rounds. A smaller epsilon protects patients better,
    and needs more noise."""

    delta: Annotated[float, Field(gt=0, lt=0.01, allow_inf_nan=False)]
    """Probability with which the bound epsilon may fail. Choose a delta below 1 / (10 · n), where n
    is the number of patients at the largest participant."""


class Privacy(Model):
    """Protection of the patients whose data trains the model."""

    rules = (
        Rule(
            cel="has(self.budget) || has(self.roster)",
            check=lambda privacy: privacy.budget is not None or privacy.roster is not None,
            message="protects nothing; add a budget, a roster, or both",
        ),
        Rule(
            field="keyHolders",
            cel="!has(self.keyHolders) || has(self.roster)",
            check=lambda privacy: privacy.key_holders is None or privacy.roster is not None,
            message="key holders need the keys of all participants; add the roster",
        ),
    )

    budget: Budget | None = None
    roster: Fingerprint | None = None
    """Fingerprint of the roster, the list of all participants' public keys. The command `fedtrain
    keys roster` prints the fingerprint. With a roster, every participant signs its updates, and
    `fedtrain models verify` finds the participants that made a model."""

    key_holders: KeyHolders | None = None
    """The roster's two or three key holders. With key holders, updates are sealed (secure
    aggregation): the coordinator sees only the sum of a round's updates. Two are recommended: both
    must open the sum, so one honest holder protects the updates, and a round waits for both. Of
    three, any two open the sum, so one may be absent, but a dishonest coordinator with one holder's
    key can read a single update. Default: updates are not sealed."""


def _with_budget(field: str, cel: str, check: Callable[[Any], bool], message: str) -> Rule:
    """A validation rule that applies only to trainings with a privacy budget. cel, holds: the
    rule's check, in CEL and in Python."""
    return Rule(
        field=field,
        cel=f"!has(self.privacy) || !has(self.privacy.budget) || {cel}",
        check=lambda spec: spec.budget is None or check(spec),
        message=message,
    )


def _participants_evaluate(spec: Any) -> bool:
    return spec.evaluation is not None and spec.evaluator is None


_NO_PARTICIPANT_EVALUATES = "!has(self.evaluation) || has(self.evaluation.evaluator)"
_NEEDS_EVALUATOR = (
    "needs metrics, which participants do not send with privacy.budget; add evaluation.evaluator "
    "with patients that nobody trains on"
)

RULES = (
    _with_budget(
        "privacy.budget",
        "self.participants.all(p, has(p.scratch) || has(p.site))",
        lambda spec: all(participant.has_scratch for participant in spec.participants),
        "each participant keeps a ledger of what its patients have spent; give every participant a "
        "scratch to store it",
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
        "self.weight.by != 'Tokens'",
        lambda spec: spec.weight.by != "Tokens",
        "Tokens does not work with privacy.budget, with which participants report only a noisy "
        "number of patients; use Samples or Uniform",
    ),
    _with_budget(
        "personalization",
        "!has(self.personalization)",
        lambda spec: spec.personalization is None,
        "trains models without the noise that privacy.budget needs; remove it",
    ),
)
"""Validation rules between spec.privacy and other fields of the spec."""
