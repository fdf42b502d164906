"""Renames the script's tensors if their names have another prefix in the global model.

DDP saves `module.fc.weight`, torch.compile `_orig_mod.fc.weight`, Lightning `model.fc.weight`. The
federation keeps the names of its global model, and `match_names` renames the script's tensors to
match.
"""

import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from fedtrain.files.layout import Array, Tiles
from fedtrain.files.schema import Schema
from fedtrain.models.weights import Weights, WrappedWeights
from fedtrain.optim.correction import Correction
from fedtrain.optim.proximal import Proximal


def match_names(schema: Schema, weights: Weights) -> Weights:
    """Rename the model's tensors to the schema's names if only a common prefix differs."""
    own = weights.names()
    wanted = {name for spec in schema.tensors for name in (spec.name, *spec.aliases)}
    if wanted <= own.keys():
        return weights
    old, new = _common_prefix(own), _common_prefix(wanted)
    if not (old.endswith(new) or new.endswith(old)):
        return weights
    renamed = RenamedWeights(weights, old, new)
    return renamed if wanted <= renamed.names().keys() else weights


def _common_prefix(names: Iterable[str]) -> str:
    """The prefix that all tensor names share, as a path of modules with a dot at the end."""
    modules = zip(*(name.split(".")[:-1] for name in names), strict=False)
    shared = itertools.takewhile(lambda level: len(set(level)) == 1, modules)
    return "".join(f"{level[0]}." for level in shared)


class RenamedWeights(WrappedWeights):
    """A model whose tensor names begin with `new` instead of `old`."""

    def __init__(self, inner: Weights, old: str, new: str) -> None:
        super().__init__(inner)
        self._old, self._new = old, new
        rename = self._global_name
        self.schema = Schema.from_specs(
            replace(spec, name=rename(spec.name), aliases=tuple(map(rename, spec.aliases)))
            for spec in inner.schema.tensors
        )

    def tensors(self) -> Mapping[str, Any]:
        return {self._global_name(name): tensor for name, tensor in super().tensors().items()}

    def names(self) -> Mapping[str, str]:
        rename = self._global_name
        return {rename(name): rename(owner) for name, owner in super().names().items()}

    def fill(self, name: str, tiles: Tiles) -> None:
        super().fill(self._local_name(name), tiles)

    def values(self, name: str) -> Iterator[tuple[int, Array]]:
        return super().values(self._local_name(name))

    def deltas(self, name: str, base: Tiles, unit: int = 1) -> Iterator[tuple[int, Array]]:
        return super().deltas(self._local_name(name), base, unit)

    def raw_values(self, name: str) -> tuple[str, Iterator[tuple[int, Array]]]:
        return super().raw_values(self._local_name(name))

    def proximal(
        self, mu: float, names: Collection[str] | None = None, around: Weights | None = None
    ) -> Proximal:
        ours = None if names is None else {self._local_name(name) for name in names}
        return super().proximal(mu, ours, around)

    def correction(
        self, strategy: str, proximal: Any, drift: Iterable[tuple[str, Tiles]]
    ) -> Correction:
        ours = ((self._local_name(name), tiles) for name, tiles in drift)
        return super().correction(strategy, proximal, ours)

    def _global_name(self, name: str) -> str:
        return self._new + name.removeprefix(self._old)

    def _local_name(self, name: str) -> str:
        return self._old + name.removeprefix(self._new)
