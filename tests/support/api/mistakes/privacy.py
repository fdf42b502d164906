"""Lists invalid trainings with a privacy budget, and the expected error messages."""

from typing import Any

from tests.support.api.mistakes.base import Mistake, participants

BUDGET: dict[str, Any] = {"budget": {"epsilon": 3, "delta": 1e-5}}
SCRATCHES = participants({"scratch": {"claimName": "n"}}, {"scratch": {"claimName": "s"}})

OF_PRIVACY = (
    Mistake(
        "a privacy budget without a scratch for its ledger",
        {"privacy": BUDGET, **participants({"scratch": {"claimName": "n"}}, {})},
        (
            "spec.privacy.budget: each participant keeps a ledger of the budget spent; add a "
            "scratch volume to every participant",
        ),
    ),
    Mistake(
        "a privacy budget with all fields that would exceed it",
        {
            "privacy": BUDGET,
            **SCRATCHES,
            "strategy": {"name": "SCAFFOLD"},
            "weight": {"by": "Tokens"},
            "personalization": {"ditto": {"pull": 1}},
            "evaluation": {"by": "north"},
            "stop": {"metric": "accuracy", "target": 0.9},
            "keep": {"best": 1},
        },
        (
            "spec.stop: needs metrics, which participants do not send with privacy.budget; add "
            "evaluation.evaluator with held-out data, or remove stop",
            "spec.keep.best: needs metrics, which participants do not send with privacy.budget; "
            "add evaluation.evaluator with held-out data, or use 0",
            "spec.strategy.name: SCAFFOLD and FedNova do not work with privacy.budget; use another "
            "strategy, such as FedAvg or FedProx",
            "spec.weight.by: Tokens does not work with privacy.budget, with which participants "
            "report only a noisy number of people; use Samples or Uniform",
            "spec.personalization.ditto: trains a second model in each round, which privacy.budget "
            "does not cover; use fineTune",
        ),
    ),
    Mistake(
        "a privacy budget that protects nobody",
        {"privacy": {"budget": {"epsilon": 101, "delta": 0.01}}, **SCRATCHES},
        (
            "spec.privacy.budget.epsilon: 101 is too large; use 100 or less",
            "spec.privacy.budget.delta: 0.01 is too large; use less than 0.01",
        ),
        theirs="spec.privacy.budget.delta in body should be less than 0.01",
    ),
)
