"""Validation rules for spec.evaluation, and for spec.stop and spec.keep, which use its metrics."""

from fedoperator.api.base import ConditionalRule, Rule
from fedoperator.api.training import TrainingSpec


def cel_has_baseline(baseline: str, spec: str = "self") -> str:
    """A CEL expression that is true if the spec lists `baseline`."""
    listed = f"{spec}.evaluation.baselines"
    return f"(has({spec}.evaluation) && has({listed}) && '{baseline}' in {listed})"


_with_alone = ConditionalRule(
    f"!{cel_has_baseline('Alone')} || {{}}", lambda spec: "Alone" not in spec.baselines
)
_with_stop = ConditionalRule("!has(self.stop) || {}", lambda spec: spec.stop is None)
_with_keep_best = ConditionalRule("self.keep.best == 0 || {}", lambda spec: not spec.keep.best)
_ALL_EVALUATE = "(self.evaluation.by == 'Participants' && !has(self.evaluation.evaluator))"


def _all_evaluate(spec: TrainingSpec) -> bool:
    return spec.evaluation is None or (spec.evaluation.by == "Participants" and not spec.evaluator)


RULES = (
    _with_alone(
        "evaluation.baselines",
        _ALL_EVALUATE,
        _all_evaluate,
        "Alone needs every participant to evaluate, because its models never leave them; remove "
        "evaluation.by and evaluation.evaluator, or Alone",
    ),
    Rule(
        field="evaluation.by",
        cel=(
            "!has(self.evaluation) || self.evaluation.by == 'Participants' || "
            "self.participants.exists(p, p.name == self.evaluation.by)"
        ),
        check=lambda spec: (
            spec.evaluation is None or spec.evaluation.by in ("Participants", *spec.by_name)
        ),
        message="{0} is not a participant; use the name of one, or Participants for all of them",
        values=("self.evaluation.by",),
    ),
    Rule(
        field="evaluation.evaluator.name",
        cel=(
            "!(has(self.evaluation) && has(self.evaluation.evaluator)) || "
            "!self.participants.exists(p, p.name == self.evaluation.evaluator.name)"
        ),
        check=lambda spec: spec.evaluator is None or spec.participant(spec.evaluator.name) is None,
        message="{0} is a participant's name; use evaluation.by for it, or rename the evaluator",
        values=("self.evaluation.evaluator.name",),
    ),
    _with_stop(
        "stop",
        "has(self.evaluation)",
        lambda spec: spec.evaluation is not None,
        "needs the metrics of an evaluation; add spec.evaluation: {{}}",
    ),
    _with_stop(
        "stop.of",
        f"self.stop.of == 'Mean' || !has(self.evaluation) || {_ALL_EVALUATE}",
        lambda spec: spec.stop.of == "Mean" or _all_evaluate(spec),
        "{0} needs several evaluators, but there is one; use Mean, or set evaluation.by to "
        "Participants",
        "self.stop.of",
    ),
    _with_keep_best(
        "keep.best",
        "has(self.evaluation)",
        lambda spec: spec.evaluation is not None,
        "needs an evaluation to find the best models; add spec.evaluation: {{}}, or use 0",
    ),
    _with_keep_best(
        "keep.best",
        "has(self.keep.metric) || has(self.stop)",
        lambda spec: spec.ranking is not None,
        "needs a metric to find the best models; add keep.metric or spec.stop, or use 0",
    ),
)
