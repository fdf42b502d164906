"""The private optimizer: clip the gradient of each patient, add noise to the sum, take a step.

With the clipped gradients g_i of the drawn patients, and the mean number B of drawn patients, the
script's optimizer gets (Σ g_i + σ N(0, 1)) / B (Abadi and others 2016, "Deep learning with
differential privacy", algorithm 1). The mean number B never depends on the data. With several ranks
each rank adds the gradients of its share of the patients, and rank 0 alone adds the noise.

A gradient that is not finite counts as zero. Failing instead would show the coordinator exactly
when a certain patient was drawn, which no epsilon covers.

The script's optimizer only ever steps with noisy gradients. Its state, and the terms that hooks add
in its step (FedProx), are therefore post-processing and cost no privacy.
"""

from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from fedtrain.distributed.collective import Ranks
from fedtrain.errors import ContractError
from fedtrain.privacy import randomness
from fedtrain.privacy.accounting import CLIP
from fedtrain.privacy.loader import Schedule
from fedtrain.privacy.mutation_check import MutationCheck
from fedtrain.privacy.record_gradients import Gradients


class PrivateOptimizer(torch.optim.Optimizer):
    """Takes private steps with the script's optimizer, whose state and hyperparameters it shares.

    batch: the mean number of patients in a step. noise: standard deviation of the noise that a step
    adds to the sum of gradients.
    """

    _step_supports_amp_scaling = True
    """Makes a GradScaler set `found_inf` and call `step`, which refuses it. Otherwise the scaler
    would skip the batches that overflow, depending on their records."""

    def __init__(
        self,
        optimizer: torch.optim.Optimizer,
        *,
        noise: float,
        batch: int,
        schedule: Schedule,
        gradients: Gradients,
        mutations: MutationCheck,
        ranks: Ranks,
    ) -> None:
        # `__getattr__` takes all attributes that are not set here from the script's optimizer.
        self._inner = optimizer
        self._noise, self._batch = noise, batch
        self._schedule, self._gradients, self._mutations = schedule, gradients, mutations
        self._ranks = ranks
        self._trained = self._trainable()
        self._sums: list[Tensor] = []
        self._rates: list[float] = []
        self._is_stepping = False
        self._state: list[tuple[Tensor, int]] | None = None
        self._guard = optimizer.register_step_pre_hook(self._refuse_direct_step)

    @property
    def optimizer(self) -> torch.optim.Optimizer:
        """The script's optimizer, under the name that Accelerate's wrapper has for it."""
        return self._inner

    def __getattr__(self, name: str) -> Any:
        if name == "_inner":  # `_inner` is missing while the object is copied or unpickled
            raise AttributeError(name)
        return getattr(self._inner, name)

    @torch.no_grad()
    def step(self, closure: Callable[[], Any] | None = None) -> None:  # type: ignore[override]
        """Add the gradients of the last batch; take the private step if the batch completes it."""
        if closure is not None:
            raise _unsupported("step() takes no closure; use an optimizer without one")
        if "found_inf" in vars(self):
            raise _unsupported(
                "a GradScaler skips steps and scales gradients depending on the patients; remove "
                "it, and use bfloat16 or float32 instead of float16"
            )
        batch = self._schedule.finish_batch()
        if [id(p) for p in self._trainable()] != [id(p) for p in self._trained]:
            raise _unsupported("its trainable parameters changed; choose them before rnd.private")
        gradients = self._gradients.take(self._trained, batch.records)
        rates = [float(group.get("lr", 0)) for group in self._inner.param_groups]
        if not self._sums:
            self._rates = rates
            self._sums = [
                torch.zeros_like(p, dtype=torch.promote_types(p.dtype, torch.float32))
                for p in self._trained
            ]
        elif rates != self._rates:
            message = "the learning rate changed between two batches of one step"
            raise _unsupported(f"{message}; step the scheduler only `if loader.ends_step`")
        if batch.counts:
            _add_clipped(self._sums, gradients)
        if batch.last:
            self._take_step()

    def _take_step(self) -> None:
        self.check_state()
        self._mutations.compare(self._trained)
        for group in self._inner.param_groups:
            for parameter in group["params"]:
                parameter.grad = None  # remove the gradient that has no noise
        if self._ranks.rank == 0:
            generators = {
                d: randomness.create_generator(d) for d in {total.device for total in self._sums}
            }
            for total in self._sums:
                drawn = torch.empty_like(total).normal_(generator=generators[total.device])
                total.add_(drawn, alpha=self._noise * CLIP)
        for parameter, total in zip(self._trained, self._sums, strict=True):
            if self._ranks.world > 1:
                dist.all_reduce(total)
            parameter.grad = total.div_(self._batch).to(parameter.dtype)
        self._sums = []
        self._is_stepping = True
        try:
            self._inner.step()
        finally:
            self._is_stepping = False
        self._schedule.taken += 1
        self._mutations.accept(self._trained)
        self._state = [(tensor, tensor._version) for tensor in self._state_tensors()]

    def check_state(self) -> None:
        """Raises ContractError if the optimizer's state has changed since the last private step.

        The state reaches later updates, with `optimizerState: Keep` also those of later rounds.
        """
        if self._state is None:
            return
        now = [(id(tensor), tensor._version) for tensor in self._state_tensors()]
        if now != [(id(tensor), version) for tensor, version in self._state]:
            message = "the optimizer's state was changed outside a private step"
            raise ContractError("ChangedOutsideBudget", f"{message}; nothing was sent")

    def remove(self) -> None:
        """Let the script's optimizer step by itself again."""
        self._guard.remove()

    def _refuse_direct_step(self, *_: Any) -> None:
        # With a learning rate of 0, as in a warm-up, such a step would change only the state.
        if not self._is_stepping:
            raise ContractError(
                "ChangedOutsideBudget",
                "the optimizer that was passed to rnd.private would step without noise; call "
                "step() on the optimizer that rnd.private returned",
            )

    def _state_tensors(self) -> list[Tensor]:
        values = (v for p in self._trained for v in self._inner.state.get(p, {}).values())
        return [value for value in values if isinstance(value, Tensor)]

    def _trainable(self) -> list[Tensor]:
        groups = self._inner.param_groups
        return [p for group in groups for p in group["params"] if p.requires_grad]

    def zero_grad(self, set_to_none: bool = True) -> None:
        self._inner.zero_grad(set_to_none)

    def state_dict(self) -> dict[str, Any]:
        return self._inner.state_dict()

    def load_state_dict(self, state_dict: Any) -> None:
        self._inner.load_state_dict(state_dict)

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        raise _unsupported("parameters cannot be added; pass all of them before rnd.private")


def _add_clipped(sums: list[Tensor], gradients: list[Tensor]) -> None:
    """Add each record's gradient to `sums`, scaled down to a norm of at most CLIP."""
    pairs = list(zip(sums, gradients, strict=True))
    parts = [
        torch.linalg.vector_norm(g.reshape(len(g), -1).to(total.dtype), dim=1).to(sums[0].device)
        for total, g in pairs
    ]
    norms = torch.stack(parts).norm(dim=0)
    factors = torch.where(norms.isfinite(), CLIP / norms.clamp(min=CLIP), 0)
    for total, g in pairs:
        # A factor of zero is not enough, because zero times NaN is NaN.
        total.add_(torch.tensordot(factors.to(total), g.to(total.dtype).nan_to_num(), dims=1))


def _unsupported(why: str) -> ContractError:
    return ContractError("OptimizerUnsupported", f"the optimizer of rnd.private: {why}")
