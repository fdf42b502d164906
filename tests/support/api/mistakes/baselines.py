"""Lists invalid settings of spec.evaluation.baselines, and the expected error messages."""

from tests.support.api.mistakes.base import Mistake

_NEEDS_ALL = (
    "spec.evaluation.baselines: Alone needs every participant to evaluate, because its models "
    "never leave them; remove evaluation.by and evaluation.evaluator, or Alone"
)

OF_BASELINES = (
    Mistake(
        "Alone with an evaluator",
        {"evaluation": {"baselines": ["Alone"], "evaluator": {"name": "centre"}}},
        (_NEEDS_ALL,),
    ),
    Mistake(
        "Alone with one participant that evaluates",
        {"evaluation": {"baselines": ["Initial", "Alone"], "by": "north"}},
        (_NEEDS_ALL,),
    ),
)
