"""Rules about spec.evaluation, and about spec.stop and spec.keep, which use the evaluation's
metrics."""

from fedoperator.api.base import Rule

_EVALUATOR = "has(self.evaluation) && has(self.evaluation.evaluator)"


def cel_has_baseline(baseline: str, spec: str = "self") -> str:
    """A CEL expression that is true if the spec lists `baseline`."""
    listed = f"{spec}.evaluation.baselines"
    return f"(has({spec}.evaluation) && has({listed}) && '{baseline}' in {listed})"


RULES = (
    Rule(
        field="evaluation.baselines",
        cel=(
            f"!{cel_has_baseline('Alone')} || "
            "(self.evaluation.by == 'Participants' && !has(self.evaluation.evaluator))"
        ),
        check=lambda spec: (
            "Alone" not in spec.baselines
            or (spec.evaluation.by == "Participants" and spec.evaluator is None)
        ),
        message=(
            "Alone needs every participant to evaluate, because its models never leave them; "
            "remove evaluation.by and evaluation.evaluator, or Alone"
        ),
    ),
    Rule(
        field="evaluation.baselines",
        cel=f"!{cel_has_baseline('Alone')} || !has(self.privacy) || !has(self.privacy.budget)",
        check=lambda spec: "Alone" not in spec.baselines or spec.budget is None,
        message=(
            "Alone reports metrics of a model without noise, which privacy.budget does not cover; "
            "remove Alone"
        ),
    ),
    Rule(
        field="evaluation.by",
        cel=(
            "!has(self.evaluation) || self.evaluation.by == 'Participants' || "
            "self.participants.exists(p, p.name == self.evaluation.by)"
        ),
        check=lambda spec: (
            spec.evaluation is None
            or spec.evaluation.by == "Participants"
            or spec.participant(spec.evaluation.by) is not None
        ),
        message="{0} is not a participant; use the name of one, or Participants for all of them",
        values=(("self.evaluation.by", lambda spec: spec.evaluation.by),),
    ),
    Rule(
        field="evaluation.evaluator.name",
        cel=(
            f"!({_EVALUATOR}) || "
            "!self.participants.exists(p, p.name == self.evaluation.evaluator.name)"
        ),
        check=lambda spec: spec.evaluator is None or spec.participant(spec.evaluator.name) is None,
        message="{0} is the name of a participant; use evaluation.by for it, or rename the evaluator",
        values=(("self.evaluation.evaluator.name", lambda spec: spec.evaluator.name),),
    ),
    Rule(
        field="stop",
        cel="!has(self.stop) || has(self.evaluation)",
        check=lambda spec: spec.stop is None or spec.evaluation is not None,
        message="needs the metrics of an evaluation; add spec.evaluation: {{}}",
    ),
    Rule(
        field="stop.of",
        cel=(
            "!has(self.stop) || self.stop.of == 'Mean' || !has(self.evaluation) || "
            "(self.evaluation.by == 'Participants' && !has(self.evaluation.evaluator))"
        ),
        check=lambda spec: (
            spec.stop is None
            or spec.stop.of == "Mean"
            or spec.evaluation is None
            or (spec.evaluation.by == "Participants" and spec.evaluator is None)
        ),
        message=(
            "{0} needs several evaluators, but there is one; use Mean, or set evaluation.by to "
            "Participants"
        ),
        values=(("self.stop.of", lambda spec: spec.stop.of),),
    ),
    Rule(
        field="keep.best",
        cel="self.keep.best == 0 || has(self.evaluation)",
        check=lambda spec: not spec.keep.best or spec.evaluation is not None,
        message="needs an evaluation to find the best models; add spec.evaluation: {{}}, or use 0",
    ),
    Rule(
        field="keep.best",
        cel="self.keep.best == 0 || has(self.keep.metric) || has(self.stop)",
        check=lambda spec: not spec.keep.best or spec.ranking is not None,
        message="needs a metric to find the best models; add keep.metric or spec.stop, or use 0",
    ),
)
"""Validation rules between spec.evaluation, spec.stop, spec.keep and spec.participants."""
