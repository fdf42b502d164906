"""Lists invalid settings of local layers, personalization and evaluation, and the expected error
messages.
"""

from tests.support.api.mistakes.base import Mistake, participants

_SCRATCHES = participants({"scratch": {"claimName": "n"}}, {"scratch": {"claimName": "s"}})
_NO_SCRATCH = participants({"scratch": {"claimName": "n"}}, {})
_AT_HOME = {"exchange": {"size": "1Gi", "exclude": ["head.*"]}}
_DITTO = {"personalization": {"ditto": {"pull": 0.1}}}
_EVALUATOR = {"evaluation": {"evaluator": {"name": "centre"}}}

OF_WHAT_STAYS_AT_HOME = (
    Mistake(
        "local layers without a scratch",
        {**_AT_HOME, **_NO_SCRATCH},
        (
            "spec.exchange: include and exclude keep layers at each participant between rounds; "
            "add a scratch volume to every participant",
        ),
    ),
    Mistake(
        "an empty list of patterns",
        {"exchange": {"size": "1Gi", "include": []}, **_SCRATCHES},
        ("spec.exchange.include: 0 entries; use 1 or more",),
        theirs="spec.exchange.include in body should have at least 1 items",
    ),
    Mistake(
        "Ditto without a scratch",
        {**_DITTO, **_NO_SCRATCH},
        (
            "spec.personalization.ditto: keeps a model at each participant between rounds; add a "
            "scratch volume to every participant",
        ),
    ),
    Mistake(
        "a pull away from the global model",
        {"personalization": {"ditto": {"pull": -0.1}}, **_SCRATCHES},
        ("spec.personalization.ditto.pull: -0.1 is too small; use 0 or more",),
        theirs="spec.personalization.ditto.pull in body should be greater than or equal to 0",
    ),
    Mistake(
        "Ditto with products of factors",
        {**_DITTO, **_SCRATCHES, "adapters": {"aggregation": "Product", "rank": 8}},
        (
            "spec.personalization.ditto: does not work with the adapter aggregation Product, which "
            "changes the basis of A and B every round; remove it, or use the adapter "
            "aggregation FrozenA",
        ),
    ),
    Mistake(
        "an empty personalization",
        {"personalization": {}},
        ("spec.personalization: is empty; add ditto, fineTune, or both",),
    ),
    Mistake(
        "an evaluator without the local layers",
        {**_AT_HOME, **_SCRATCHES, **_EVALUATOR},
        (
            "spec.evaluation.evaluator: lacks the layers that spec.exchange keeps at the "
            "participants, so it cannot measure; remove it, and let the participants evaluate",
        ),
    ),
    Mistake(
        "an evaluator without a personal model",
        {**_DITTO, **_SCRATCHES, **_EVALUATOR},
        (
            "spec.evaluation.evaluator: has no personal model to measure for ditto; remove it, "
            "and let the participants evaluate",
        ),
    ),
    Mistake(
        "an evaluator of a participant's name",
        {"evaluation": {"evaluator": {"name": "north"}}},
        (
            "spec.evaluation.evaluator.name: north is a participant's name; use evaluation.by for "
            "it, or rename the evaluator",
        ),
    ),
    Mistake(
        "a participant and an evaluator that both evaluate",
        {"evaluation": {"by": "north", "evaluator": {"name": "centre"}}},
        (
            "spec.evaluation.by: north cannot evaluate together with evaluation.evaluator; remove "
            "one of them",
        ),
    ),
    Mistake(
        "the exchange as the data of the evaluator",
        {"evaluation": {"evaluator": {"name": "centre", "data": {"claimName": "digits-exchange"}}}},
        (
            "spec.evaluation.evaluator.data.claimName: digits-exchange is the exchange volume's "
            "claim, which holds the updates of all participants; use another claim",
        ),
        theirs="digits-exchange is the exchange volume's claim",
    ),
    Mistake(
        "the worst value of a single evaluator",
        {
            "evaluation": {"by": "north"},
            "stop": {"metric": "accuracy", "target": 0.9, "of": "Worst"},
        },
        (
            "spec.stop.of: Worst needs several evaluators, but there is one; use Mean, or "
            "set evaluation.by to Participants",
        ),
    ),
    Mistake(
        "the best models without an evaluation",
        {"keep": {"best": 2, "metric": "accuracy"}},
        (
            "spec.keep.best: needs an evaluation to find the best models; add spec.evaluation: "
            "{}, or use 0",
        ),
    ),
    Mistake(
        "the best models without a metric",
        {"keep": {"best": 2}, "evaluation": {}},
        (
            "spec.keep.best: needs a metric to find the best models; add keep.metric or "
            "spec.stop, or use 0",
        ),
    ),
)
