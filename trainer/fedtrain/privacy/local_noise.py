"""A round with local noise: DP-SGD at one participant, which adds all the noise itself.

With the clipped gradients g_i of the drawn people, and the mean number B of drawn people, the
script's optimizer gets (Σ g_i + σ N(0, 1)) / B (Abadi and others 2016, "Deep learning with
differential privacy", algorithm 1). B depends on the data only through the noisy count of people.
With several ranks, rank 0 adds the noise to their sum.

The script's optimizer only ever steps with noisy gradients. Its state, and the terms that hooks add
in its step (FedProx), are therefore post-processing and cost no privacy.
"""

from collections.abc import Callable, Mapping
from typing import Any

import torch.distributed as dist
from torch import Tensor

from fedtrain import compat
from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.errors import ContractError
from fedtrain.privacy.accounting import CLIP, cap_batch
from fedtrain.privacy.budget import AttemptBudget
from fedtrain.privacy.dpsgd import mechanism, randomness
from fedtrain.privacy.dpsgd.patients import Patients
from fedtrain.privacy.dpsgd.steps import PrivateSteps
from fedtrain.privacy.ledger import LedgerLine
from fedtrain.privacy.private_round import PrivateRound
from fedtrain.privacy.step_meter import StepMeter


class LocalSteps(PrivateSteps):
    """Takes the steps of the meter's line with the script's optimizer."""

    def __init__(self, model: Any, optimizer: Any, *, meter: StepMeter, **given: Any) -> None:
        self.meter, self.line = meter, meter.line
        super().__init__(model, optimizer, rate=self.line.rate, planned=self.line.steps, **given)
        self._noise = randomness.SecretStream(randomness.draw_key())
        self._state: list[tuple[Tensor, int]] | None = None

    def _charge(self) -> None:
        self.meter.cover_next(self.taken)

    def _use_sums(self, sums: list[Tensor]) -> None:
        """Add the noise to the sum of all ranks, and let the optimizer step."""
        self.check_state()
        batch = cap_batch(self.line.batch, self.line.patients)
        for parameter, total in zip(self.trained, sums, strict=True):
            if self.ranks.world > 1:
                dist.all_reduce(total)
            if self.ranks.rank == 0:
                mechanism.add_noise(total, self.line.noise * CLIP, self._noise)
            if self.ranks.world > 1:
                dist.broadcast(total, src=0)
            parameter.grad = total.div_(batch).to(parameter.dtype)
        self._is_stepping = True
        try:
            self.optimizer.step()
        finally:
            self._is_stepping = False
        self._mutations.accept(self.trained)
        self._state = [
            (tensor, compat.VERSION_COUNTER.get(tensor)) for tensor in self._list_state()
        ]

    def check_state(self) -> None:
        """Raises ContractError if the optimizer's state has changed since the last private step.

        The state reaches later updates, with `optimizerState: Keep` also those of later rounds.
        """
        if self._state is None:
            return
        now = [(id(tensor), compat.VERSION_COUNTER.get(tensor)) for tensor in self._list_state()]
        if now != [(id(tensor), version) for tensor, version in self._state]:
            message = "the optimizer's state was changed outside a private step"
            raise ContractError("ChangedOutsideBudget", f"{message}; nothing was sent")

    def _list_state(self) -> list[Tensor]:
        values = (v for p in self.trained for v in self.optimizer.state.get(p, {}).values())
        return [value for value in values if isinstance(value, Tensor)]


class LocalRound(PrivateRound):
    """A round of several steps, whose update is the difference of the weights."""

    is_resumable = True
    _steps: LocalSteps | None

    def __init__(
        self,
        budget: AttemptBudget,
        model: Any,
        tensors: Callable[[], Mapping[str, Tensor]],
        ranks: SyncedRanks,
    ) -> None:
        super().__init__(model, tensors, ranks)
        self._budget = budget

    def _plan_steps(
        self, optimizer: Any, patients: Patients, *, batch: int, epochs: float, steps: int | None
    ) -> LocalSteps:
        line = self._ranks.on_rank_zero(
            lambda: self._budget.plan(patients.count, batch, epochs, steps)
        )
        given = {"patients": patients, "mutations": self.mutations, "ranks": self._ranks}
        meter = StepMeter(self._budget, line, self._ranks.on_rank_zero)
        return LocalSteps(self._model, optimizer, meter=meter, **given)

    def _check_carried(self, *, has_state: bool) -> None:
        assert self._steps is not None, "the round has begun"
        if self._replay is not None:
            self._replay.check_not_carried(has_state=has_state)
        self._steps.check_state()

    @property
    def line(self) -> LedgerLine:
        """The round's line for the ledger."""
        assert self._steps is not None, "the round has begun"
        return self._steps.line

    def spend(self) -> float:
        """Confirm the round's charge, and return this training's epsilon; collective. An attempt
        that resumed after the last step gets its line only now."""
        assert self._steps is not None, "the round has begun"
        return self._steps.meter.charge(self._steps.taken)

    def state_dict(self) -> dict[str, Any]:
        """The progress that a checkpoint of the round needs, see `Round.resume`."""
        assert self._steps is not None, "rnd.resume needs has_begun"
        self._steps.check_state()
        return {
            "event": self.line.event,
            "secretNoise": True,
            "taken": self._steps.taken,
            "paid": self._steps.meter.paid,
            "changed": self.mutations.find_changed(),
            "rates": None if self._replay is None else self._replay.state_dict(),
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue after the steps of a checkpoint, whose model was loaded before.

        Raises ValueError if this round's line in the ledger would not be true for those steps.
        """
        if self._steps is None or state["event"] != self.line.event:
            raise ValueError("it was trained with a different noise level")
        if not state.get("secretNoise"):
            raise ValueError("it has the predictable noise of a version before 0.3.0")
        if self._replay is not None:
            self._replay.load_state_dict(state["rates"])
        self._steps.meter.resume(state.get("paid"))
        self._steps.taken = state["taken"]
        self.mutations.reset(state["changed"])

    def restart(self) -> None:
        """Start the round again with step 1, after the global model was loaded again."""
        if self._steps is not None:
            self._steps.meter.resume(None)
            self._steps.taken = 0
        self.mutations.reset()
