"""One round with a privacy budget, on one rank: behind `rnd.train_privately` and `rnd.private`.

The script calls `begin` or `wrap` once. `submit` then calls `check` on all ranks, and rank 0 writes
the ledger before the update is published. `remove` ends the round, also after an exception.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from torch import Tensor
from torch.utils.data import DataLoader

from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.errors import ContractError
from fedtrain.privacy.budget import AttemptBudget
from fedtrain.privacy.datasets import as_data_loader
from fedtrain.privacy.learning_rates import ReplayedRates, SteadyRates
from fedtrain.privacy.ledger import LedgerLine
from fedtrain.privacy.loader import PrivateLoader
from fedtrain.privacy.mutation_check import MutationCheck
from fedtrain.privacy.optimizer import PrivateOptimizer
from fedtrain.privacy.patients import Patients
from fedtrain.privacy.steps import PrivateSteps
from fedtrain.privacy.training_loop import check_model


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
        self._steps: PrivateSteps | None = None
        self._loader: PrivateLoader | None = None
        self._optimizer: PrivateOptimizer | None = None
        self._replay: ReplayedRates | None = None
        self.mutations = MutationCheck(model, tensors)

    def begin(
        self,
        model: Any,
        optimizer: Any,
        source: "DataLoader[Any]",
        *,
        patients: Iterable[Any] | None,
        batch: int,
        epochs: float,
        steps: int | None,
    ) -> PrivateSteps:
        """Plan the round's steps within the budget; collective."""
        if self._line is not None:
            message = "call rnd.train_privately or rnd.private only once in a round"
            raise ContractError("PrivateTwice", message)
        if isinstance(optimizer, PrivateOptimizer):  # the script got it in an earlier round
            optimizer = optimizer.optimizer
        if model is not self._model:
            message = "private training needs the same model that you passed to rounds(...)"
            raise ContractError("ModelUnsupported", f"{message}, without a wrapper")
        check_model(model, optimizer)
        own = self._ranks.on_all_ranks(lambda: Patients(patients, len(source.dataset), self._ranks))  # type: ignore[arg-type]
        self._line = line = self._ranks.on_rank_zero(
            lambda: self._budget.plan(own.count, batch, epochs, steps)
        )
        self._steps = PrivateSteps(
            model, optimizer, line=line, patients=own, mutations=self.mutations, ranks=self._ranks
        )
        return self._steps

    def wrap(
        self, model: Any, optimizer: Any, data: Any, *, microbatch: int | None, **plan: Any
    ) -> tuple[Any, PrivateOptimizer, PrivateLoader]:
        """Make what `Round.private` returns; collective. plan: the arguments of `begin`."""
        source = as_data_loader(data)
        steps = self.begin(model, optimizer, source, **plan)
        if microbatch is None:
            self._replay = ReplayedRates(steps.optimizer, steps.planned)
        self._loader = PrivateLoader(source, steps, self._replay or SteadyRates(steps.optimizer))
        self._optimizer = PrivateOptimizer(steps, self._loader)
        return model, self._optimizer, self._loader

    @property
    def has_begun(self) -> bool:
        """Whether the round's steps are planned."""
        return self._steps is not None

    @property
    def is_mid_step(self) -> bool:
        """Whether the script's loop has further passes to make for the current step."""
        return self._loader is not None and self._loader.is_mid_step

    def check(self, *, has_state: bool) -> LedgerLine:
        """The line for the ledger, if the budget covers all that the script did.

        has_state: whether the script keeps anything in `rnd.state`. Raises ContractError.
        """
        if self._line is None or self._steps is None:
            message = "the spec has a budget, but the script never called rnd.private"
            raise ContractError(
                "BudgetNotUsed", f"{message} or rnd.train_privately; nothing was sent"
            )
        if self._optimizer is not None:
            self._optimizer.check_gradients()
        taken, planned = self._steps.taken, self._steps.planned
        if taken != planned:
            raise ContractError(
                "BudgetNotUsed",
                f"the script took {taken} of {planned} private steps; run the loader to its end, "
                "which has a batch for each record, or lower epochs= or steps=, because the budget "
                "does not cover a stop that depends on people; nothing was sent",
            )
        if self._replay is not None:
            self._replay.check_not_carried(has_state=has_state)
        self._steps.check_state()
        changed = self.mutations.find_changed()
        if changed is not None:
            message = f"tensor {changed!r} was changed outside the private optimizer"
            raise ContractError("ChangedOutsideBudget", f"{message}; nothing was sent")
        return self._line

    def count_not_finite(self) -> int:
        """How many gradients of this attempt were not finite, on all ranks; collective."""
        assert self._steps is not None, "the round was checked"
        return sum(self._ranks.gather(int(self._steps.not_finite)))

    def spend(self, line: LedgerLine) -> float:
        """On rank 0, write the round into the ledger; return the epsilon spent by this training."""
        return self._budget.spend(line)

    def state_dict(self) -> dict[str, Any]:
        """The progress that a checkpoint of the round needs, see `Round.resume`."""
        assert self._line is not None
        assert self._steps is not None, "rnd.resume needs has_begun"
        self._steps.check_state()
        return {
            "event": self._line.event,
            "secretNoise": True,
            "taken": self._steps.taken,
            "changed": self.mutations.find_changed(),
            "rates": None if self._replay is None else self._replay.state_dict(),
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue after the steps of a checkpoint, whose model was loaded before.

        Raises ValueError if this round's line in the ledger would not be true for those steps.
        """
        if self._line is None or self._steps is None or state["event"] != self._line.event:
            raise ValueError("it was trained with a different noise level")
        if not state.get("secretNoise"):
            raise ValueError("it has the predictable noise of a version before 0.3.0")
        if self._replay is not None:
            self._replay.load_state_dict(state["rates"])
        self._steps.taken = state["taken"]
        self.mutations.reset(state["changed"])

    def restart(self) -> None:
        """Start the round again with step 1, after the global model was loaded again."""
        if self._steps is not None:
            self._steps.taken = 0
        self.mutations.reset()

    def remove(self) -> None:
        """Leave the model, the optimizer and the schedulers as they were."""
        if self._steps is not None:
            self._steps.remove()
        if self._loader is not None:
            self._loader.close()
