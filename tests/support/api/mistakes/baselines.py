"""Lists invalid settings of spec.evaluation.baselines, and the expected error messages."""

from tests.support.api.mistakes.base import Mistake
from tests.support.api.mistakes.privacy import BUDGET, SCRATCHES

_NEEDS_ALL = (
    "spec.evaluation.baselines: Alone needs every participant to evaluate, because its models "
    "never leave them; remove evaluation.by and evaluation.evaluator, or Alone"
)

OF_BASELINES = (
    Mistake(
        "Alone with a privacy budget",
        {"evaluation": {"baselines": ["Alone"]}, "privacy": BUDGET, **SCRATCHES},
        (
            "spec.evaluation.baselines: Alone reports metrics of a model without noise, which "
            "privacy.budget does not cover; remove Alone",
        ),
    ),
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
