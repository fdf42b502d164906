"""`spec.optimizerState`: whether a round resets or keeps the state of the optimizer.

With Reset, each round begins with an empty optimizer state. With Keep, each round begins with the
optimizer state of this participant's last *accepted* update:

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/optimizer/<round>-<attempt>/

Like `rnd.state`, this checkpoint is written before the update is published, and never read if the
update is lost or rejected. It holds the optimizer's tensors and counters. Hyperparameters belong to
the script, so each round starts with those from the call of `rounds(...)`, as a new process would.
"""

from pathlib import Path
from typing import Any

from fedtrain.checkpoint import round_state, storage
from fedtrain.checkpoint.contents import CheckpointContents
from fedtrain.checkpoint.round_state import RoundState
from fedtrain.checkpoint.storage import INDEX_FILE, CheckpointError
from fedtrain.contract import ParticipantTask
from fedtrain.distributed.collective import Ranks
from fedtrain.errors import ContractError, TryAgain
from fedtrain.log import log

KEEP = "Keep"


class OptimizerState:
    """The optimizer that the script passed to `rounds`, or None, for all rounds of this process."""

    def __init__(self, model: Any, optimizer: Any, ranks: Ranks) -> None:
        self._model = model
        self._optimizer = optimizer
        self._ranks = ranks
        self._groups: Any = None
        if _is_torch(optimizer):
            from fedtrain.checkpoint import optimizer_tensors

            self._groups = optimizer_tensors.get_hyperparameters(optimizer)

    def reset(self) -> None:
        """Empty the optimizer's state; restore the hyperparameters from the call of `rounds`."""
        if hasattr(self._optimizer, "state"):
            self._optimizer.state.clear()
        if self._groups is not None:
            from fedtrain.checkpoint import optimizer_tensors

            optimizer_tensors.set_hyperparameters(self._optimizer, self._groups)

    def restore(self, task: ParticipantTask, accepted: tuple[int, int] | None) -> None:
        """Set the optimizer's state for the start of a round; collective.

        accepted: (round, attempt) of the last accepted update, the same on all ranks. Raises
        ContractError (NoOptimizer), and TryAgain (StateUnreadable) if the saved state is damaged.
        """
        self.reset()
        if task.optimizer_state != KEEP:
            return
        if self._optimizer is None:
            message = (
                "spec.optimizerState is Keep, but the script passes no optimizer; pass "
                "optimizer= to rounds(...), or use Reset"
            )
            raise ContractError("NoOptimizer", message)
        contents = self._contents()
        if accepted is None:
            return
        folder = _folder(task, accepted)
        if not self._ranks.broadcast((folder / INDEX_FILE).exists()):
            if self._ranks.rank == 0:
                log(STATE_LOST.format(*accepted))
            return
        try:
            saved = storage.read(folder, self._ranks)
            contents.restore(saved, saved.load_rank_objects(self._ranks), self._ranks)
        except CheckpointError as error:
            message = f"the optimizer's state of round {accepted[0]}: {error}"
            raise TryAgain("StateUnreadable", message) from error

    def save(self, task: ParticipantTask, accepted: tuple[int, int] | None) -> None:
        """Save the optimizer's state for this attempt, before it is published; collective."""
        if task.optimizer_state != KEEP:
            return
        tensors, own = self._contents().collect()
        folder = _folder(task, (task.round, task.attempt))
        try:
            about = {"round": task.round, "attempt": task.attempt}
            storage.write(folder, self._ranks, tensors=tensors, rank_objects=own, metadata=about)
        except CheckpointError as error:
            raise TryAgain("StateNotSaved", f"the optimizer's state: {error}") from error
        if self._ranks.rank == 0:
            RoundState(folder=folder.parent, task=task, accepted=accepted, persistent=True).prune()

    def _contents(self) -> CheckpointContents:
        parts = {"optimizer": self._optimizer}
        return CheckpointContents(self._model, parts, with_model=False, groups=False)


STATE_LOST = (
    "the scratch has no optimizer state of round {}, attempt {}; the optimizer starts without it"
)


def _folder(task: ParticipantTask, attempt: tuple[int, int]) -> Path:
    return round_state.participant_folder(task) / "optimizer" / "{}-{}".format(*attempt)


def _is_torch(optimizer: Any) -> bool:
    return hasattr(optimizer, "param_groups") and hasattr(optimizer, "state")
