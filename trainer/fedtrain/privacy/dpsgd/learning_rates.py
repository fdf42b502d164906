"""Keeps the number of drawn people out of the learning rate, in the loop of `rnd.private`.

That number has no noise, and it is how often the loop runs. With `microbatch`, the script says
when a step ends, and `SteadyRates` checks it. Without, the script takes every batch for a step, so
`ReplayedRates` gives step k the rates of the loop's pass k.
"""

import contextlib
import functools
from collections.abc import Iterator, Mapping
from typing import Any

from torch import Tensor
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from fedtrain import compat
from fedtrain.errors import ContractError

_SCHEDULED = ("lr", "momentum", "betas", "weight_decay")

Rates = list[dict[str, Any]]
"""For each parameter group, the hyperparameters that a schedule may change."""


class SteadyRates:
    """Refuses rates that change within a step."""

    def __init__(self, optimizer: Optimizer) -> None:
        self._optimizer = optimizer
        self._rates: Rates = []

    def begin_pass(self) -> None:
        """Prepare for a pass of the script's loop."""

    def observe(self, *, is_mid_step: bool) -> None:
        """Note the rates with which the script calls `optimizer.step()`."""
        before, self._rates = self._rates, _read(self._optimizer)
        if is_mid_step and before != self._rates:
            message = "the learning rate changed between two batches of one step"
            raise optimizer_error(f"{message}; step the scheduler only `if loader.ends_step`")

    def apply(self, step: int) -> contextlib.AbstractContextManager[None]:
        """Give the optimizer the rates of `step`, counted from 0, while it takes that step."""
        return contextlib.nullcontext()

    def close(self) -> None:
        """End the script's loop; a second call does nothing."""


class HeldRates(SteadyRates):
    """Holds the schedule, for an optimizer that never steps. Its rates then do not matter, but a
    scheduler could fail after a certain number of passes."""

    _holding: contextlib.ExitStack | None = None

    def begin_pass(self) -> None:
        self._holding = self._holding or _hold_schedulers(self._optimizer)

    def observe(self, *, is_mid_step: bool) -> None:
        pass

    def close(self) -> None:
        if self._holding is not None:
            self._holding.close()


class ReplayedRates:
    """Runs the script's schedule for as many passes as the round has steps, and then holds it.

    Each step has a pass, so the rates of step k are known in time. The methods are those of
    `SteadyRates`.
    """

    def __init__(self, optimizer: Optimizer, steps: int) -> None:
        self._optimizer, self._steps = optimizer, steps
        self._seen: list[Rates] = []
        self._final: Rates | None = None
        self._is_by_hand = False
        self._holding: contextlib.ExitStack | None = None

    def begin_pass(self) -> None:
        if len(self._seen) == self._steps and self._holding is None:
            self._final = self._final or _read(self._optimizer)
            self._holding = _hold_schedulers(self._optimizer)

    def observe(self, *, is_mid_step: bool) -> None:
        # A scheduler would warn that the optimizer, which waits for more records, has not stepped.
        vars(self._optimizer)[compat.OPTIMIZER_HAS_STEPPED.name] = True
        if len(self._seen) < self._steps:
            self._seen.append(_read(self._optimizer))
        elif _read(self._optimizer) != self._final:
            self._is_by_hand = True

    @contextlib.contextmanager
    def apply(self, step: int) -> Iterator[None]:
        own = _read(self._optimizer)
        _write(self._optimizer, self._seen[step])
        yield
        _write(self._optimizer, own)

    def close(self) -> None:
        if self._holding is not None and self._final is not None:
            self._holding.close()
            self._holding = None
            _write(self._optimizer, self._final)

    def check_not_carried(self, *, has_state: bool) -> None:
        """Raises ContractError if a schedule that cannot be held may count on in the next round."""
        if self._is_by_hand and has_state:
            raise optimizer_error(
                "the script sets the learning rate for each batch and keeps rnd.state, so it may "
                "carry the number of drawn people into the next round; use a torch scheduler, or "
                "pass microbatch=1 and count a step only `if loader.ends_step`"
            )

    def state_dict(self) -> dict[str, Any]:
        return {"seen": list(self._seen), "final": self._final, "byHand": self._is_by_hand}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        self._seen, self._final = list(state["seen"]), state["final"]
        self._is_by_hand = state["byHand"]


def _hold_schedulers(optimizer: Optimizer) -> contextlib.ExitStack:
    """Make `step()` of the optimizer's schedulers do nothing, until the result is closed.

    An optimizer does not know its schedulers, and they save their attributes in checkpoints, so
    this replaces the method in their classes.
    """

    def hold(step: Any) -> Any:
        @functools.wraps(step)
        def step_unless_held(scheduler: Any, *given: Any, **named: Any) -> Any:
            groups = getattr(getattr(scheduler, "optimizer", None), "param_groups", None)
            return None if groups is optimizer.param_groups else step(scheduler, *given, **named)

        return step_unless_held

    stack, kinds = contextlib.ExitStack(), [LRScheduler]
    for kind in kinds:
        kinds += (below for below in kind.__subclasses__() if below not in kinds)
        if "step" in vars(kind):
            stack.callback(setattr, kind, "step", kind.step)
            kind.step = hold(kind.step)  # type: ignore[method-assign]
    return stack


def _read(optimizer: Optimizer) -> Rates:
    def copy(value: Any) -> Any:
        return value.clone() if isinstance(value, Tensor) else value  # schedulers fill a tensor

    return [
        {name: copy(group[name]) for name in _SCHEDULED if name in group}
        for group in optimizer.param_groups
    ]


def _write(optimizer: Optimizer, rates: Rates) -> None:
    for group, values in zip(optimizer.param_groups, rates, strict=True):
        group.update(values)


def optimizer_error(why: str) -> ContractError:
    return ContractError("OptimizerUnsupported", f"the optimizer of rnd.private: {why}")
