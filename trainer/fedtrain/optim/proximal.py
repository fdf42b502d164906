"""FedProx's client term, which pulls a participant towards the global model w_t of the round.

Instead of its loss F(w), the participant minimises h(w) = F(w) + μ/2 ‖w − w_t‖², with the gradient
∇h(w) = ∇F(w) + μ (w − w_t).

FedProx is Algorithm 2 of "Federated optimization in heterogeneous networks" (Li and others 2020).
The federation's strategy sets μ, the weight of the proximal term. With μ = 0, fedtrain copies no
parameters and adds no term.
"""

from collections.abc import Mapping
from typing import Any, Protocol

import numpy as np

from fedtrain.errors import ContractError

TERM_UNUSED = (
    "the strategy has a proximal term, but the script did not use it; pass optimizer= to "
    "rounds(...), or add rnd.proximal_term() to the loss; with arrays, add rnd.gradient_terms() to "
    "the gradients"
)


class Proximal(Protocol):
    """FedProx's term for one round, around the global model w_t at the round's start."""

    used: bool
    """Whether the script has used the proximal term."""

    mu: float

    def term(self) -> Any:
        """The proximal term as a scalar tensor with a gradient, for a torch model."""

    def gradients(self) -> dict[str, Any]:
        """The gradients of the proximal term by name, for a mapping of arrays."""


class ArrayProximal:
    """The proximal term for numpy arrays, which have no automatic gradients.

    anchors: the global values w_t by array name; without a global value, an array's term is zero.
    """

    def __init__(self, arrays: Mapping[str, Any], mu: float, anchors: Mapping[str, Any]) -> None:
        self.used = False
        self.mu = mu
        self._arrays = arrays
        self._anchors = anchors

    def term(self) -> Any:
        message = "rnd.proximal_term() is for torch; use rnd.gradient_terms() for arrays"
        raise ContractError("ModelUnsupported", message)

    def gradients(self) -> dict[str, Any]:
        self.used = True
        return {
            name: np.asarray(self.mu * (array - self._anchors[name]), array.dtype)
            if name in self._anchors
            else np.zeros_like(array)
            for name, array in self._arrays.items()
            if array.dtype.kind == "f"
        }
