"""A round with shared noise: this participant's part of one step of DP-SGD on everybody's data.

The round only collects the sum of the clipped gradients at the global model, and `ShareMasker` adds
the share of the noise. A share alone protects nobody, so nothing may build on the sum: the model
does not change, and nothing is kept for another round or attempt.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch.distributed as dist
from torch import Tensor

from fedtrain.contract import ParticipantTask
from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.errors import ContractError
from fedtrain.files.layout import Array, Tiles
from fedtrain.files.schema import Schema
from fedtrain.models.tensor_names import as_real
from fedtrain.models.weights import Weights, tile_ranges
from fedtrain.privacy.learning_rates import HeldRates
from fedtrain.privacy.patients import Patients
from fedtrain.privacy.private_round import PrivateRound
from fedtrain.privacy.shares import Share
from fedtrain.privacy.steps import PrivateSteps, list_trained
from fedtrain.supervisor import trial_notes


class SharedStep(PrivateSteps):
    """One step that is collected, but not applied. sums: those of all ranks, once it is taken."""

    sums: Sequence[Tensor] = ()

    def _use_sums(self, sums: list[Tensor]) -> None:
        assert not self.taken, "a round has one step"
        if self.ranks.world > 1:
            for total in sums:
                dist.all_reduce(total)
        self.sums = sums
        vars(self.optimizer)["_opt_called"] = True  # or a scheduler warns that it has not stepped


class SharedRound(PrivateRound):
    """A round of one step, whose update is the sum of the clipped gradients.

    weights: the exchanged tensors, with the global model's names. schema: the global model's.
    """

    _steps: SharedStep | None

    def __init__(
        self, share: Share, model: Any, weights: Weights, schema: Schema, ranks: SyncedRanks
    ) -> None:
        super().__init__(model, weights.tensors, ranks)
        self.share, self.schema, self._weights = share, schema, weights
        self._names: list[str] = []

    def _plan_steps(
        self, optimizer: Any, patients: Patients, *, batch: int, epochs: float, steps: int | None
    ) -> SharedStep:
        self._names = self._ranks.on_all_ranks(lambda: self._name_trained(list_trained(optimizer)))
        if any(names != self._names for names in self._ranks.gather(self._names)):
            message = "the ranks train different parameters; give them all the same optimizer"
            raise ContractError("OptimizerUnsupported", message)
        asked = f"epochs={epochs:g}" if steps is None else f"steps={steps}"
        self._ranks.log(
            "with shared noise, a round is one step that draws each person with probability "
            f"{self.share.rate:g}; {asked}, batch={batch} and the local learning rate do not apply"
        )
        given: dict[str, Any] = {"patients": patients, "mutations": self.mutations}
        return SharedStep(
            self._model, optimizer, rate=self.share.rate, planned=1, ranks=self._ranks, **given
        )

    def _name_trained(self, trained: Sequence[Tensor]) -> list[str]:
        """Each parameter's one name in the update. Raises ContractError if it has none or two."""
        own, owners = self._weights.tensors(), self._weights.names()
        names: dict[int, list[str]] = {}
        for spec in self.schema.tensors:
            if spec.kind == "parameter":
                names.setdefault(id(own[owners[spec.name]]), []).append(spec.name)
        for parameter in trained:
            found = names.get(id(parameter), [])
            if not found:
                known = (name for name, one in self._model.named_parameters() if one is parameter)
                what = next(map(repr, known), "a tensor outside the model")
                raise ContractError(
                    "ModelUnsupported",
                    f"the optimizer trains {what}, which is not exchanged, so with shared noise "
                    "it would never change; freeze it, or make it a parameter of its own in the "
                    "model or its adapter",
                )
            if len(found) > 1:  # its gradients would count twice
                raise ContractError(
                    "SchemaMismatch",
                    f"{found[0]!r} and {found[1]!r} are tied in the script's model, but not in the "
                    "global one; with shared noise, start from a model that stores only one",
                )
        return [names[id(parameter)][0] for parameter in trained]

    def _watch_rates(self, optimizer: Any) -> HeldRates:
        return HeldRates(optimizer)

    def _check_gradients(self) -> None:
        # A step may have a single pass, so a failure would show whether the script used one record.
        if trial_notes.is_trial():
            super()._check_gradients()

    def _check_carried(self, *, has_state: bool) -> None:
        if has_state:
            raise ContractError(
                "BudgetUnsupported",
                "shared noise does not work with rnd.state, through which one round's records "
                "could change the gradients of the next; remove it; nothing was sent",
            )

    def take_sums(self) -> dict[str, Tiles]:
        """The sum for each trained tensor, by its name in `schema`. The round then forgets them."""
        assert self._steps is not None, "the round was checked"
        sums, self._steps.sums = self._steps.sums, ()
        return {name: _split(total) for name, total in zip(self._names, sums, strict=True)}


def check_shared_task(task: ParticipantTask, *, has_local_tensors: bool) -> None:
    """Raises ContractError (BudgetUnsupported) if the task would carry anything between rounds, or
    send something other than gradients. The API refuses the same, but a task may not come from it.
    """
    adapters: Mapping[str, Any] = task.adapters or {}
    refused = {
        "spec.optimizerState Keep": task.optimizer_state != "Reset",
        "local layers (spec.exchange)": has_local_tensors or task.include or task.exclude,
        "spec.compression": task.codec is not None,
        "a proximal term": task.proximal,
        "the adapter aggregation Product": adapters.get("aggregation") == "Product",
        "adapters of different ranks": adapters.get("ranks"),
    }
    for what, found in refused.items():
        if found:
            raise ContractError("BudgetUnsupported", f"shared noise does not work with {what}")


def _split(total: Tensor) -> Iterator[tuple[int, Array]]:
    values = as_real(total).view(-1)
    for start, stop in tile_ranges(len(values)):
        yield start, values[start:stop].numpy(force=True)
