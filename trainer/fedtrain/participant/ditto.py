"""Ditto: the participant also trains a personal model v_k, which is pulled to the global model.

The participant minimizes F_k(v_k) + λ/2 ‖v_k − w_t‖², where w_t is the global model at the start of
the round, so each step is v_k ← v_k − η (∇F_k(v_k) + λ (v_k − w_t)). This is Algorithm 1 of "Ditto:
fair and robust federated learning through personalization" (Li et al. 2021).

The global model is trained as in any strategy, and v_k is never sent. With λ = 0, only the local
data shape it. Layers that are not exchanged have no w_t, so they get no term. The term is
FedProx's, but around w_t instead of the round's first v_k, and `fedtrain.optim.step_hook` adds it.
"""

from collections.abc import Mapping
from typing import Any

from fedtrain.checkpoint.optimizer_state import OptimizerState
from fedtrain.distributed.collective import SingleRank
from fedtrain.errors import ContractError
from fedtrain.files.schema import Schema
from fedtrain.models.factory import create_weights
from fedtrain.models.weights import Weights
from fedtrain.optim.correction import Correction
from fedtrain.optim.proximal import Proximal


class PersonalModel:
    """The script's personal model, and the optimizer that trains it (None for arrays)."""

    def __init__(self, model: Any, optimizer: Any, *, whole: bool = False) -> None:
        self.model = model
        self.weights: Weights = create_weights(model, whole=whole)
        self._optimizer = optimizer
        self._is_arrays = isinstance(model, Mapping)
        self._optimizer_state = OptimizerState(model, optimizer, SingleRank())
        self._term: Proximal | None = None
        self._correction = Correction()
        if self._is_arrays and optimizer is not None:
            message = "with arrays use rnd.personal_gradients(), not personal_optimizer="
            raise ContractError("ModelUnsupported", message)

    def check_schema(self, exchanged: Schema) -> None:
        """Raises ContractError (PersonalMismatch) if the global and the personal model differ."""
        own = {spec.name: spec for spec in self.weights.schema.tensors}
        for spec in exchanged.tensors:
            mine = own.get(spec.name)
            if mine is None or mine.shape != spec.shape:
                here = "is missing" if mine is None else f"has the shape {list(mine.shape)}"
                message = f"{spec.name!r} {list(spec.shape)} {here} in the personal model"
                raise ContractError("PersonalMismatch", f"{message}; build both the same way")

    def copy_from(self, model: Weights) -> None:
        """Copy the loaded global model into the personal model, before its first round."""
        own = {spec.name for spec in self.weights.schema.tensors}
        for spec in model.schema.tensors:
            if spec.name in own:
                self.weights.fill(spec.name, model.values(spec.name))

    def attach(self, loaded: Weights, strength: float) -> None:
        """Pull the personal model towards the global model in each optimizer step of the round.

        loaded: the global model. strength: λ.
        """
        self.detach()
        self._optimizer_state.reset()
        if not strength:
            return
        names = {spec.name for spec in loaded.schema.tensors if spec.kind == "parameter"}
        self._term = self.weights.proximal(strength, names, around=loaded)
        if self._is_arrays:
            return
        if self._optimizer is None:
            message = "Ditto needs the torch optimizer of the personal model; pass it as "
            raise ContractError("NoPersonalOptimizer", f"{message}rounds(personal_optimizer=...)")
        self._correction = self.weights.correction("Ditto", self._term, ())
        self._correction.attach(self._optimizer)

    def gradients(self) -> dict[str, Any]:
        """Ditto's gradients λ (v_k − w_t) by array name; zeros if λ is zero."""
        if not self._is_arrays:
            message = "rnd.personal_gradients() is for arrays; with torch use personal_optimizer="
            raise ContractError("ModelUnsupported", message)
        term = self._term if self._term is not None else self.weights.proximal(0)
        return term.gradients()

    def detach(self) -> None:
        """Remove the round's hooks from the personal model's optimizer."""
        self._correction.detach()
        self._term, self._correction = None, Correction()
