"""Finds the pairs of factors of low-rank adapters (LoRA), and exchanges them as the task says.

LoRA adds (α/r)·B·A to a weight, with A of r × in and B of out × r (Hu and others 2022, "LoRA:
low-rank adaptation of large language models"). `spec.adapters.aggregation` chooses how the
aggregator combines the factors A and B:

    `Factors`   averages A and B, like all other tensors.
    `Product`   averages the products B·A, and splits the mean into factors; the new B includes α/r.
    `FrozenA`   keeps the same A for all participants and rounds, and averages B.
"""

import os
from collections.abc import Iterator, Mapping
from dataclasses import replace

import numpy as np

from fedtrain.contract import TASK_ENV, AdapterSettings, ParticipantTask, decode_task
from fedtrain.errors import ContractError
from fedtrain.files.layout import Array, Tiles
from fedtrain.files.lora_pairs import AGGREGATIONS, find_pairs
from fedtrain.files.schema import Schema
from fedtrain.models.weights import Weights, WrappedWeights

_MAGNITUDE = "lora_magnitude_vector"
"""Name of DoRA's extra tensor; a DoRA layer does more than add the product B·A to a weight."""


def wrap_adapters(weights: Weights, adapters: AdapterSettings | None) -> Weights:
    """Wrap a model so that its LoRA factors are exchanged as `adapters` requires.

    adapters: how LoRA adapters are exchanged, as in `ParticipantTask.adapters`. Raises
    ContractError if the model's adapter does not fit these settings.
    """
    if adapters is None:
        return weights
    found = find_pairs(weights.schema)
    if not found:
        raise ContractError(
            "NoAdapter",
            "spec.adapters needs a model with LoRA; this one has no matching lora_A and lora_B; "
            "pass such a model to rounds(...), or remove spec.adapters",
        )
    rank = adapters.get("rank")
    # One pair may hold the factors of many experts, so `pair.rank` may exceed the adapter's rank.
    widest = weights.rank or max(pair.rank for pair in found)
    if rank is not None and widest != rank:
        raise ContractError(
            "RankMismatch",
            f"the adapter's rank is {widest}, but the federation needs {rank}; build it with "
            "r=fedtrain.adapter_rank(...)",
        )
    match adapters.get("aggregation"):
        case "Factors":
            return weights
        case "Product":
            _check_no_dora(weights.schema)
            _check_no_experts(weights.experts)
            return ScaledWeights(weights, weights.scaling)
        case "FrozenA":
            names = frozenset(pair.a.name for pair in found)
            freeze = getattr(weights, "freeze", None)  # only torch models have the method `freeze`
            if freeze is not None:
                freeze(names)
            return FrozenWeights(weights, names)
    known = ", ".join(AGGREGATIONS)
    message = f"adapters: {adapters.get('aggregation')!r} is not one of {known}"
    raise ContractError("BadTask", message)


def has_base_layers(schema: Schema) -> bool:
    """Whether a schema is that of a whole model with PEFT's layers in it, not of an adapter."""
    return any(spec.name.endswith(".base_layer.weight") for spec in schema.tensors)


def adapter_rank(default: int) -> int:
    """Return the LoRA rank that the federation sets for this participant's adapter.

    Call it before `rounds`, as in `LoraConfig(r=adapter_rank(8), ...)`.

    Args:
        default: The rank to use outside a federation, or if the training sets none.
    """
    text = os.environ.get(TASK_ENV)
    if text is None:
        return default
    try:
        task = decode_task(text)
    except ValueError as error:
        raise ContractError("BadTask", str(error)) from error
    asked = task.adapters if isinstance(task, ParticipantTask) else None
    rank = asked.get("rank") if asked else None
    return default if rank is None else int(rank)


class ScaledWeights(WrappedWeights):
    """A model that publishes some tensors multiplied by `scaling`, and loads them divided by it.

    The delta of a trained value is relative to the loaded value: the published value divided by
    `scaling`.
    """

    def __init__(self, inner: Weights, scaling: Mapping[str, float]) -> None:
        super().__init__(inner)
        self._scaling = {name: np.float32(scale) for name, scale in scaling.items() if scale != 1}
        self.scaling = {}  # the published values already include the factor α/r

    def fill(self, name: str, tiles: Tiles) -> None:
        self._inner.fill(name, self._unscale(name, tiles))

    def values(self, name: str) -> Iterator[tuple[int, Array]]:
        return self._scale(name, self._inner.values(name))

    def deltas(self, name: str, base: Tiles, unit: int = 1) -> Iterator[tuple[int, Array]]:
        return self._scale(name, self._inner.deltas(name, self._unscale(name, base), unit))

    def _scale(self, name: str, tiles: Tiles) -> Iterator[tuple[int, Array]]:
        scale = self._scaling.get(name)
        return ((start, tile if scale is None else tile * scale) for start, tile in tiles)

    def _unscale(self, name: str, tiles: Tiles) -> Iterator[tuple[int, Array]]:
        scale = self._scaling.get(name)
        return ((start, tile if scale is None else tile / scale) for start, tile in tiles)


def unscaled(weights: Weights) -> Weights:
    """The model with the values that the script sees, for saving and restoring them unchanged."""
    return weights._inner if isinstance(weights, ScaledWeights) else weights


class FrozenWeights(WrappedWeights):
    """A model with frozen tensors, which are part of the global model but not of updates."""

    def __init__(self, inner: Weights, names: frozenset[str]) -> None:
        super().__init__(inner)
        self.schema = Schema.from_specs(
            replace(spec, kind="frozen") if spec.name in names else spec
            for spec in inner.schema.tensors
        )


def check_frozen(name: str, deltas: Tiles) -> None:
    """Read a frozen tensor's deltas. Raises ContractError (FrozenChanged) if a delta is not 0."""
    changed = False
    for _, tile in deltas:
        changed = changed or bool(tile.any())
    if changed:
        raise ContractError(
            "FrozenChanged",
            f"{name!r} was trained, but the adapter aggregation FrozenA does not allow that; build "
            "the optimizer only from parameters whose requires_grad is true",
        )


def _check_no_experts(layer: str | None) -> None:
    if layer is not None:
        raise ContractError(
            "AdapterUnsupported",
            f"the adapter aggregation Product does not work with {layer!r}, which has a weight for "
            "each expert; use Factors or FrozenA, or leave that layer out of target_modules",
        )


def _check_no_dora(schema: Schema) -> None:
    for spec in schema.tensors:
        if _MAGNITUDE in spec.name:
            raise ContractError(
                "AdapterUnsupported",
                "the adapter aggregation Product does not work with DoRA, which made "
                f"{spec.name!r}; use Factors, or use_dora=False",
            )
