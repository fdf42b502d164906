"""A strategy's part in the training: terms that it adds to gradients, and steps that it counts.

    FedProx adds μ (w − w_t) to the gradients, see `fedtrain.optim.proximal`.
    SCAFFOLD adds c − c_i to the gradients, see `fedtrain.participant.scaffold`.
    FedNova adds nothing to the gradients, or FedProx's term.

SCAFFOLD and FedNova also need the length η ‖a‖₁ of the round (`round_length`). For a torch module,
hooks in the optimizer's step add the terms and count the steps (`step_hook`). A script with numpy
arrays adds `rnd.gradient_terms()` to its gradients, and passes its steps to `rnd.submit(...)`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

from fedtrain.contract import STEP_LENGTH_RANGE, strategy_info
from fedtrain.errors import ContractError, DataError
from fedtrain.optim.effective_steps import RoundLength
from fedtrain.optim.proximal import Proximal


@dataclass(frozen=True, slots=True, kw_only=True)
class Steps:
    """The optimizer steps of a round, as a receipt records them; see `round_length`."""

    steps: int
    learning_rate: float | None = None
    norm: float | None = None


class Correction:
    """What a strategy adds to one round's optimizer steps. This base class adds nothing."""

    def attach(self, optimizer: Any) -> None:
        """Until `detach`, count the optimizer's steps and add the strategy's terms to gradients.

        Raises ContractError if the strategy does not work with `optimizer`.
        """

    def detach(self) -> None:
        """Remove the strategy's hooks from the optimizers."""

    def add_terms(self, terms: dict[str, Any]) -> dict[str, Any]:
        """Add the strategy's terms to `terms`, a mapping of names to numpy arrays."""
        return terms

    def count_steps(self, reported: Steps, momentum: float = 0.0) -> Steps:
        """The round's steps, which fedtrain counted or the script passed.

        Raises ContractError if the script passed no steps or added no terms, and DataError if the
        round's length is out of range.
        """
        return reported


class ArrayCorrection(Correction):
    """The correction for numpy arrays: the script adds the terms and reports its steps itself.

    control: SCAFFOLD's c − c_i by parameter name, without the parameters for which it is zero.
    """

    def __init__(self, strategy: str, proximal: Proximal, control: Mapping[str, Any]) -> None:
        self._strategy = strategy
        self._proximal = proximal
        self._control = control

    def add_terms(self, terms: dict[str, Any]) -> dict[str, Any]:
        for name, control in self._control.items():
            np.add(terms[name], control, out=terms[name])
        return terms

    def count_steps(self, reported: Steps, momentum: float = 0.0) -> Steps:
        if not (traits := strategy_info(self._strategy)).counts_steps:
            return reported
        if reported.steps < 1 or reported.learning_rate is None:
            raise ContractError(
                "StepsMissing",
                f"{self._strategy} needs the steps of the participant; pass steps= and "
                "learning_rate= to rnd.submit(...)",
            )
        if traits.control_variates and momentum:
            raise momentum_error(momentum)
        if (self._proximal.mu or traits.control_variates) and not self._proximal.used:
            raise ContractError(
                "TermsUnused",
                f"{self._strategy} has terms to add: add rnd.gradient_terms() to the gradients",
            )
        length = RoundLength(self._proximal.mu)
        for _ in range(reported.steps):
            length.step(reported.learning_rate, momentum)
        return summarize_steps(length)


def summarize_steps(length: RoundLength) -> Steps:
    """The steps of a round for its receipt.

    Raises DataError if the round's length η ‖a‖₁ is out of range.
    """
    low, high = STEP_LENGTH_RANGE
    if not low <= length.total <= high:
        raise DataError(
            "LengthUnusable",
            f"{length.steps} steps with a learning rate of {length.learning_rate:g} have the "
            f"length {length.total:g}, which is not between {low:g} and {high:g}; change the rate",
        )
    return Steps(steps=length.steps, learning_rate=length.learning_rate, norm=length.norm)


def momentum_error(momentum: float) -> ContractError:
    """Make the error for momentum: SCAFFOLD's control variates (option II) need plain SGD."""
    return ContractError(
        "OptimizerUnsupported",
        f"SCAFFOLD does not work with a momentum of {momentum:g}; "
        "use torch.optim.SGD without momentum, or another strategy",
    )
