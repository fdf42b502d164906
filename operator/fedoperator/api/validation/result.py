"""Validation rules for `result: Best`, which needs a ranking and may deliver an earlier model."""

from fedoperator.api.base import ConditionalRule
from fedoperator.api.validation.evaluation import cel_has_baseline


def cel_delivers_best(spec: str = "self") -> str:
    return f"(has({spec}.result) && {spec}.result == 'Best')"


_with_best = ConditionalRule(f"!{cel_delivers_best()} || {{}}", lambda spec: not spec.delivers_best)

RULES = (
    _with_best(
        "result",
        "self.rounds != 0",
        lambda spec: not spec.only_evaluates,
        "Best chooses among trained models, but rounds: 0 only evaluates; remove it, or set "
        "spec.rounds to 1 or more",
    ),
    _with_best(
        "result",
        "self.rounds == 0 || has(self.evaluation)",
        lambda spec: spec.only_evaluates or spec.evaluation is not None,
        "Best needs an evaluation to find the best model; add spec.evaluation: {{}}, or use Last",
    ),
    _with_best(
        "result",
        "self.rounds == 0 || has(self.keep.metric) || has(self.stop)",
        lambda spec: spec.only_evaluates or spec.ranking is not None,
        "Best needs a metric to find the best model; add keep.metric or spec.stop, or use Last",
    ),
    _with_best(
        "result",
        "!has(self.personalization) || !has(self.personalization.fineTune)",
        lambda spec: spec.fine_tune is None,
        "Best cannot be combined with personalization.fineTune, which starts from the last model; "
        "remove one of them",
    ),
    _with_best(
        "result",
        "!has(self.personalization) || !has(self.personalization.ditto)",
        lambda spec: spec.ditto is None,
        "Best cannot be combined with personalization.ditto, because participants keep only their "
        "latest personal models; remove one of them",
    ),
    _with_best(
        "result",
        f"!{cel_has_baseline('Alone')}",
        lambda spec: "Alone" not in spec.baselines,
        "Best cannot be combined with the baseline Alone, which is scored only after its last "
        "round, so the comparison would be unfair; remove one of them",
    ),
    _with_best(
        "result",
        "!has(self.privacy) || !has(self.privacy.budget)",
        lambda spec: spec.budget is None,
        "Best cannot be combined with privacy.budget, which does not cover choosing a model by "
        "its scores; use Last",
    ),
)
