"""The optimizer that `rnd.private` returns, whose `step` adds one record to the private step."""

from collections.abc import Callable
from typing import Any

import torch

from fedtrain.errors import ContractError
from fedtrain.privacy.dpsgd.learning_rates import optimizer_error
from fedtrain.privacy.dpsgd.loader import PrivateLoader
from fedtrain.privacy.dpsgd.record_gradients import take_gradients
from fedtrain.privacy.dpsgd.steps import PrivateSteps, list_trained


class PrivateOptimizer(torch.optim.Optimizer):
    """Takes private steps with the script's optimizer, whose state and settings it shares."""

    _step_supports_amp_scaling = True
    """Makes a GradScaler set `found_inf` and call `step`, which refuses it. Otherwise the scaler
    would skip the batches that overflow, depending on their records."""

    def __init__(self, steps: PrivateSteps, loader: PrivateLoader) -> None:
        # `__getattr__` takes all attributes that are not set here from the script's optimizer.
        self._inner = steps.optimizer
        self._steps, self._loader = steps, loader
        self._passes = self._backward_passes = 0

    @property
    def optimizer(self) -> torch.optim.Optimizer:
        """The script's optimizer, under the name that Accelerate's wrapper has for it."""
        return self._inner

    def __getattr__(self, name: str) -> Any:
        if name == "_inner":  # `_inner` is missing while the object is copied or unpickled
            raise AttributeError(name)
        return getattr(self._inner, name)

    def step(self, closure: Callable[[], Any] | None = None) -> None:  # type: ignore[override]
        """Add the gradient of the last record; take the private step if the record completes it."""
        if closure is not None:
            raise optimizer_error("step() takes no closure; use an optimizer without one")
        if "found_inf" in vars(self):
            raise optimizer_error(
                "a GradScaler skips steps and scales gradients depending on the records; remove "
                "it, and use bfloat16 or float32 instead of float16"
            )
        trained = self._steps.trained
        if list(map(id, list_trained(self._inner))) != list(map(id, trained)):
            raise optimizer_error(
                "its trainable parameters changed; choose them before rnd.private"
            )
        self._passes += 1
        self._backward_passes += any(parameter.grad is not None for parameter in trained)
        self._loader.finish_pass(take_gradients(trained))

    def check_gradients(self) -> None:
        """Raises ContractError (GradientMissing) if no pass of the round has left a gradient."""
        if self._passes and not self._backward_passes:
            raise ContractError(
                "GradientMissing",
                "rnd.private: no batch gave the optimizer a gradient; call backward() before "
                "optimizer.step(), and zero_grad() before backward()",
            )

    def zero_grad(self, set_to_none: bool = True) -> None:
        self._inner.zero_grad(set_to_none)

    def state_dict(self) -> dict[str, Any]:
        return self._inner.state_dict()

    def load_state_dict(self, state_dict: Any) -> None:
        self._inner.load_state_dict(state_dict)

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        raise optimizer_error("parameters cannot be added; pass all of them before rnd.private")
