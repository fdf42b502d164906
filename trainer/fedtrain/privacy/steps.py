"""The private steps of a round: draw people, clip their gradients, add noise, and take a step.

With the clipped gradients g_i of the drawn people, and the mean number B of drawn people, the
script's optimizer gets (Σ g_i + σ N(0, 1)) / B (Abadi and others 2016, "Deep learning with
differential privacy", algorithm 1). The mean number B never depends on the data. With several ranks
each rank adds the gradients of its share of the people, and rank 0 adds the noise to their sum.

The script's optimizer only ever steps with noisy gradients. Its state, and the terms that hooks add
in its step (FedProx), are therefore post-processing and cost no privacy.
"""

from collections.abc import Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _NormBase

from fedtrain.distributed.collective import Ranks
from fedtrain.errors import ContractError
from fedtrain.privacy import mechanism, randomness
from fedtrain.privacy.accounting import CLIP
from fedtrain.privacy.ledger import LedgerLine
from fedtrain.privacy.mutation_check import MutationCheck
from fedtrain.privacy.patients import Patients


class PrivateSteps:
    """Takes the steps of `line` with the script's optimizer, which cannot step until `remove`.

    Attributes:
        trained: the parameters that the optimizer trains.
        planned, taken: number of steps in the round, and so far, also before an interruption.
        not_finite: number of gradients on this rank that were not finite, and counted as zero.
    """

    def __init__(
        self,
        model: nn.Module,
        optimizer: torch.optim.Optimizer,
        *,
        line: LedgerLine,
        patients: Patients,
        mutations: MutationCheck,
        ranks: Ranks,
    ) -> None:
        self.optimizer, self.ranks = optimizer, ranks
        self.trained = list_trained(optimizer)
        self.planned, self.taken = line.steps, 0
        self.not_finite: Tensor | int = 0
        self._line, self._patients, self._mutations = line, patients, mutations
        self._devices = {parameter.device for parameter in model.parameters()}
        self._norms = {
            name: layer
            for name, layer in model.named_modules()
            if isinstance(layer, _NormBase) and layer.track_running_stats
        }
        self._check_norms()
        self._noise = randomness.SecretStream(randomness.draw_key())
        self._sums: list[Tensor] = []
        self._is_stepping = False
        self._state: list[tuple[Tensor, int]] | None = None
        self._guard = optimizer.register_step_pre_hook(self._refuse_direct_step)

    def draw(self) -> list[int]:
        """The records of the next step for all ranks, one for each drawn person."""
        records: list[int] = self._patients.draw(self._line.rate).tolist()
        return records

    def begin_pass(self) -> None:
        """Prepare for a pass over records. Raises ContractError if the model would mix them."""
        self._check_norms()
        randomness.reseed_generators(self._devices)

    def add(self, gradients: Sequence[Tensor]) -> None:
        """Add records to the step, with a tensor of shape [records, *shape] for each parameter."""
        self._check_norms()
        self._sums = self._sums or mechanism.create_sums(self.trained)
        self.not_finite += mechanism.add_clipped(self._sums, gradients)

    def finish(self) -> None:
        """Add the noise to the sum of all ranks, and let the optimizer step; collective."""
        self.check_state()
        self._mutations.compare(self.trained)
        for group in self.optimizer.param_groups:
            for parameter in group["params"]:
                parameter.grad = None  # remove the gradient that has no noise
        sums, self._sums = self._sums or mechanism.create_sums(self.trained), []
        for parameter, total in zip(self.trained, sums, strict=True):
            if self.ranks.world > 1:
                dist.all_reduce(total)
            if self.ranks.rank == 0:
                mechanism.add_noise(total, self._line.noise * CLIP, self._noise)
            if self.ranks.world > 1:
                dist.broadcast(total, src=0)
            parameter.grad = total.div_(self._line.batch).to(parameter.dtype)
        self._is_stepping = True
        try:
            self.optimizer.step()
        finally:
            self._is_stepping = False
        self.taken += 1
        self._mutations.accept(self.trained)
        self._state = [(tensor, tensor._version) for tensor in self._list_state()]

    def check_state(self) -> None:
        """Raises ContractError if the optimizer's state has changed since the last private step.

        The state reaches later updates, with `optimizerState: Keep` also those of later rounds.
        """
        if self._state is None:
            return
        now = [(id(tensor), tensor._version) for tensor in self._list_state()]
        if now != [(id(tensor), version) for tensor, version in self._state]:
            message = "the optimizer's state was changed outside a private step"
            raise ContractError("ChangedOutsideBudget", f"{message}; nothing was sent")

    def remove(self) -> None:
        """Let the script's optimizer step by itself again."""
        self._guard.remove()

    def _check_norms(self) -> None:
        # Scripts often call `model.train()` after they have begun, so this runs for every pass.
        for name, layer in self._norms.items():
            if layer.training:
                raise ContractError(
                    "ModelUnsupported",
                    f"layer {name!r} is a {type(layer).__name__}, which mixes the records in its "
                    "statistics while it is in training mode; with a privacy budget, use "
                    "GroupNorm, or freeze the layer and call its .eval() after each model.train()",
                )

    def _refuse_direct_step(self, *_: Any) -> None:
        # With a learning rate of 0, as in a warm-up, such a step would change only the state.
        if not self._is_stepping:
            raise ContractError(
                "ChangedOutsideBudget",
                "the optimizer that was passed to rnd.private would step without noise; call "
                "step() on the optimizer that rnd.private returned",
            )

    def _list_state(self) -> list[Tensor]:
        values = (v for p in self.trained for v in self.optimizer.state.get(p, {}).values())
        return [value for value in values if isinstance(value, Tensor)]


def list_trained(optimizer: torch.optim.Optimizer) -> list[Tensor]:
    """The optimizer's parameters that are not frozen."""
    return [p for group in optimizer.param_groups for p in group["params"] if p.requires_grad]
