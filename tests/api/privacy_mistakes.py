"""Lists invalid trainings with a privacy budget, and the expected error messages."""

from typing import Any

from tests.api.mistakes import Mistake, participants

BUDGET: dict[str, Any] = {"budget": {"epsilon": 3, "delta": 1e-5}}
SCRATCHES = participants({"scratch": {"claimName": "n"}}, {"scratch": {"claimName": "s"}})

OF_PRIVACY = (
    Mistake(
        "a privacy budget without a scratch for its ledger",
        {"privacy": BUDGET, **participants({"scratch": {"claimName": "n"}}, {})},
        (
            "spec.privacy.budget: each participant keeps a ledger of what its patients have spent; "
            "give every participant a scratch to store it",
        ),
    ),
    Mistake(
        "a privacy budget with all fields that would exceed it",
        {
            "privacy": BUDGET,
            **SCRATCHES,
            "strategy": {"name": "FedProx"},
            "weight": {"by": "Tokens"},
            "optimizerState": "Keep",
            "personalization": {"fineTune": {}},
            "evaluation": {"by": "north"},
            "stop": {"metric": "accuracy", "target": 0.9},
        },
        (
            "spec.evaluation: the participants' metrics would reveal more about patients than "
            "privacy.budget allows; add evaluation.evaluator with patients that nobody trains on, "
            "or remove evaluation",
            "spec.strategy.name: FedProx, SCAFFOLD and FedNova change the participants' steps, for "
            "which privacy.budget fixes the noise; use another strategy, such as FedAvg",
            "spec.weight.by: Tokens does not work with privacy.budget, with which participants "
            "report only a noisy number of patients; use Samples or Uniform",
            "spec.optimizerState: Keep does not work with privacy.budget, with which each round "
            "has a new private optimizer; use Reset",
            "spec.personalization: trains models without the noise that privacy.budget needs; "
            "remove it",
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
