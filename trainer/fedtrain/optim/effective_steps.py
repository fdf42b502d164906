"""The length of a round, computed from a participant's steps and learning rates.

An update is x − y = η Σ_k a_k g_k, with the gradients g_k of the round's steps, and its *length* is
η ‖a‖₁. Wang and others use the norm ‖a‖₁ in "Tackling the objective inconsistency problem in
heterogeneous federated optimization" (2020, section 4). The length is how far SGD would move if
every gradient were one. It is computed with the optimizer's arithmetic on one number, so momentum,
Nesterov, dampening, schedules and a proximal term all count. For K plain SGD steps, ‖a‖₁ = K.
"""

from dataclasses import dataclass


@dataclass(slots=True)
class RoundLength:
    """Computes the length of a round, step by step. mu: the weight μ of a proximal term, or 0.

    It treats the coefficients a_k as positive, which is true unless η μ is about one or more.
    """

    mu: float = 0.0
    steps: int = 0
    total: float = 0.0
    """The length η ‖a‖₁ of the steps so far."""

    _rates: float = 0.0
    _velocity: float = 0.0

    def step(
        self, rate: float, momentum: float = 0.0, dampening: float = 0.0, nesterov: bool = False
    ) -> None:
        """Count one step of SGD, with the parameters of torch.optim."""
        gradient = 1 - self.mu * self.total
        if self.steps == 0 or momentum == 0:
            self._velocity = gradient
        else:
            self._velocity = momentum * self._velocity + (1 - dampening) * gradient
        forward = gradient + momentum * self._velocity if nesterov else self._velocity
        self.total += rate * forward
        self._rates += rate
        self.steps += 1

    @property
    def learning_rate(self) -> float:
        """η, the mean learning rate over the steps."""
        return self._rates / self.steps if self.steps else 0.0

    @property
    def norm(self) -> float:
        """The norm ‖a‖₁: the length divided by the mean learning rate."""
        return self.total / self.learning_rate if self.learning_rate else 0.0
