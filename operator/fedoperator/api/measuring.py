"""Rules about spec.evaluation, and about spec.stop and spec.keep, which use the evaluation's
metrics."""

from fedoperator.api.base import Rule

_EVALUATOR = "has(self.evaluation) && has(self.evaluation.evaluator)"


def asks_for(baseline: str, spec: str = "self") -> str:
    """A CEL expression that is true if the spec lists `baseline`."""
    listed = f"{spec}.evaluation.baselines"
    return f"(has({spec}.evaluation) && has({listed}) && '{baseline}' in {listed})"


SPEC = (
    Rule(
        field="evaluation.baselines",
        cel=(
            f"!{asks_for('Alone')} || "
            "(self.evaluation.by == 'Participants' && !has(self.evaluation.evaluator))"
        ),
        holds=lambda spec: (
            "Alone" not in spec.baselines
            or (spec.evaluation.by == "Participants" and spec.evaluator is None)
        ),
        says=(
            "Alone needs every participant to evaluate, because its models never leave them; "
            "remove evaluation.by and evaluation.evaluator, or Alone"
        ),
    ),
    Rule(
        field="evaluation.baselines",
        cel=f"!{asks_for('Alone')} || !has(self.privacy) || !has(self.privacy.budget)",
        holds=lambda spec: "Alone" not in spec.baselines or spec.budget is None,
        says=(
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
        holds=lambda spec: (
            spec.evaluation is None
            or spec.evaluation.by == "Participants"
            or spec.participant(spec.evaluation.by) is not None
        ),
        says="{0} is not a participant; use the name of one, or Participants for all of them",
        values=(("self.evaluation.by", lambda spec: spec.evaluation.by),),
    ),
    Rule(
        field="evaluation.evaluator.name",
        cel=(
            f"!({_EVALUATOR}) || "
            "!self.participants.exists(p, p.name == self.evaluation.evaluator.name)"
        ),
        holds=lambda spec: spec.evaluator is None or spec.participant(spec.evaluator.name) is None,
        says="{0} is the name of a participant; use evaluation.by for it, or rename the evaluator",
        values=(("self.evaluation.evaluator.name", lambda spec: spec.evaluator.name),),
    ),
    Rule(
        field="stop",
        cel="!has(self.stop) || has(self.evaluation)",
        holds=lambda spec: spec.stop is None or spec.evaluation is not None,
        says="needs the metrics of an evaluation; add spec.evaluation: {{}}",
    ),
    Rule(
        field="stop.of",
        cel=(
            "!has(self.stop) || self.stop.of == 'Mean' || !has(self.evaluation) || "
            "(self.evaluation.by == 'Participants' && !has(self.evaluation.evaluator))"
        ),
        holds=lambda spec: (
            spec.stop is None
            or spec.stop.of == "Mean"
            or spec.evaluation is None
            or (spec.evaluation.by == "Participants" and spec.evaluator is None)
        ),
        says=(
            "{0} needs several evaluators, but there is one; use Mean, or set evaluation.by to "
            "Participants"
        ),
        values=(("self.stop.of", lambda spec: spec.stop.of),),
    ),
    Rule(
        field="keep.best",
        cel="self.keep.best == 0 || has(self.evaluation)",
        holds=lambda spec: not spec.keep.best or spec.evaluation is not None,
        says="needs an evaluation to find the best models; add spec.evaluation: {{}}, or use 0",
    ),
    Rule(
        field="keep.best",
        cel="self.keep.best == 0 || has(self.keep.metric) || has(self.stop)",
        holds=lambda spec: not spec.keep.best or spec.ranking is not None,
        says="needs a metric to find the best models; add keep.metric or spec.stop, or use 0",
    ),
)
"""Validation rules between spec.evaluation, spec.stop, spec.keep and spec.participants."""
