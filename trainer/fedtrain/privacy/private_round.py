"""One round with a privacy budget, on one rank: the code behind `rnd.private`.

The script calls `wrap` once, through `rnd.private`. `submit` then calls `check` on all ranks, and
rank 0 writes the ledger before the update is published. `remove` ends the round, also after an
exception.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import torch
from torch import Tensor, nn

from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.errors import ContractError
from fedtrain.privacy.budget import AttemptBudget
from fedtrain.privacy.ledger import LedgerLine
from fedtrain.privacy.loader import PrivateLoader, Schedule, as_data_loader
from fedtrain.privacy.mutation_check import MutationCheck
from fedtrain.privacy.optimizer import PrivateOptimizer
from fedtrain.privacy.patients import Patients
from fedtrain.privacy.record_gradients import Gradients, SingleRecordGradients


class PrivateRound:
    """The private training of one round.

    tensors: returns the tensors of `model` by name, which hold the global model at first.
    """

    def __init__(
        self,
        budget: AttemptBudget,
        model: Any,
        tensors: Callable[[], Mapping[str, Tensor]],
        ranks: SyncedRanks,
    ) -> None:
        self._budget = budget
        self._model = model
        self._ranks = ranks

        self._line: LedgerLine | None = None
        self._schedule = Schedule(planned=0)
        self._gradients: Gradients | None = None
        self._optimizer: PrivateOptimizer | None = None
        self.mutations = MutationCheck(model, tensors)

    def wrap(
        self,
        model: Any,
        optimizer: Any,
        data: Any,
        *,
        patients: Iterable[Any] | None,
        batch: int,
        epochs: float,
        steps: int | None,
        microbatch: int | None,
    ) -> tuple[Any, Any, Any]:
        """Make the model, optimizer and loader that `Round.private` returns; collective."""
        if self._line is not None:
            raise ContractError("PrivateTwice", "rnd.private was called twice in one round")
        if isinstance(optimizer, PrivateOptimizer):  # the script got it in an earlier round
            optimizer = optimizer.optimizer
        self._check_model(model, optimizer)
        if microbatch is not None and microbatch < 1:
            message = f"rnd.private: microbatch={microbatch} must be at least 1"
            raise ContractError("BadMicrobatch", message)
        source = as_data_loader(data)
        own = self._ranks.on_all_ranks(lambda: Patients(patients, len(source.dataset), self._ranks))  # type: ignore[arg-type]
        self._line = line = self._ranks.on_rank_zero(
            lambda: self._budget.plan(own.count, batch, epochs, steps)
        )
        self._schedule.planned = line.steps
        # Decided from public numbers, although the draws decide how many batches there really are.
        is_split = microbatch is not None and 2 * microbatch * self._ranks.world <= batch
        is_single_batch = line.steps == 1 and not is_split
        self._gradients = _choose_gradients(model, microbatch, is_single_batch=is_single_batch)
        self._optimizer = PrivateOptimizer(
            optimizer,
            noise=line.noise,
            batch=batch,
            schedule=self._schedule,
            gradients=self._gradients,
            mutations=self.mutations,
            ranks=self._ranks,
        )
        loader = PrivateLoader(
            source=source,
            patients=own,
            schedule=self._schedule,
            gradients=self._gradients,
            ranks=self._ranks,
            rate=line.rate,
            microbatch=microbatch,
        )
        return model, self._optimizer, loader

    def _check_model(self, model: Any, optimizer: Any) -> None:
        if model is not self._model:
            message = "rnd.private needs the same model that you passed to rounds(...)"
            raise ContractError("ModelUnsupported", f"{message}, without a wrapper")
        wrappers = (nn.parallel.DistributedDataParallel, nn.DataParallel)
        if isinstance(model, wrappers) or hasattr(model, "_orig_mod"):
            message = f"the model is wrapped in {type(model).__name__}"
            remedy = "pass the plain module; rnd.private sums the ranks' gradients itself"
            raise ContractError("ModelUnsupported", f"{message}; {remedy}")
        if not isinstance(optimizer, torch.optim.Optimizer):
            message = f"a {type(optimizer).__name__} is not a torch.optim.Optimizer"
            raise ContractError("OptimizerUnsupported", f"rnd.private: {message}")

    @property
    def is_wrapped(self) -> bool:
        """Whether the script has called `rnd.private` in this round."""
        return self._line is not None

    @property
    def is_mid_step(self) -> bool:
        """Whether the current private step still needs further batches."""
        return self._schedule.is_mid_step

    def check(self) -> LedgerLine:
        """The line for the ledger, if the budget covers all that the script did.

        Raises ContractError (BudgetNotUsed, ChangedOutsideBudget), and the errors of
        `Gradients.check_round`.
        """
        if self._line is None or self._gradients is None or self._optimizer is None:
            message = "the spec has a budget, but the script never called rnd.private"
            raise ContractError("BudgetNotUsed", f"{message}; nothing was sent")
        self._gradients.check_round()
        taken, planned = self._schedule.taken, self._schedule.planned
        if taken != planned:
            raise ContractError(
                "BudgetNotUsed",
                f"the script took {taken} of {planned} private steps; run the loader to its end, "
                "or lower epochs= or steps=, because a stop that depends on patients is not "
                "covered by the budget; nothing was sent",
            )
        self._optimizer.check_state()
        changed = self.mutations.find_changed()
        if changed is not None:
            message = f"tensor {changed!r} was changed outside the private optimizer"
            raise ContractError("ChangedOutsideBudget", f"{message}; nothing was sent")
        return self._line

    def spend(self, line: LedgerLine) -> float:
        """On rank 0, write the round into the ledger; return the epsilon spent by this training."""
        return self._budget.spend(line)

    def state_dict(self) -> dict[str, Any]:
        """The progress that a checkpoint of the round needs, see `Round.resume`."""
        if self._optimizer is not None:
            self._optimizer.check_state()
        return {
            "event": None if self._line is None else self._line.event,
            "taken": self._schedule.taken,
            "changed": self.mutations.find_changed(),
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue after the steps of a checkpoint, whose model was loaded before.

        Raises ValueError if the checkpoint's steps used a different noise level.
        """
        if self._line is None or state["event"] != self._line.event:
            raise ValueError("it was trained with a different noise level")
        self._schedule.taken = state["taken"]
        self.mutations.reset(state["changed"])

    def restart(self) -> None:
        """Start the round again with step 1, after the global model was loaded again."""
        self._schedule.taken = 0
        self.mutations.reset()

    def remove(self) -> None:
        """Remove the hooks from the model and the optimizer."""
        if self._optimizer is not None:
            self._optimizer.remove()
        if self._gradients is not None:
            self._gradients.remove()


def _choose_gradients(
    model: nn.Module, microbatch: int | None, *, is_single_batch: bool
) -> Gradients:
    if microbatch == 1:
        return SingleRecordGradients(model)
    # Only larger batches need Opacus, which is slow to import and may not be installed.
    from fedtrain.privacy.per_sample_grads import SampleGradients

    return SampleGradients(model, is_single_batch=is_single_batch)
