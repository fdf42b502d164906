"""Runs a user's subclass of `Strategy`, and checks everything that it returns.

numpy would broadcast an array of the wrong shape without complaint, so the aggregator never calls
the user's class directly. It calls `Custom`, which raises ContractError (StrategyFailed) instead.
"""

import functools
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, ClassVar

import numpy as np

from fedtrain.contract import CUSTOM_STRATEGY
from fedtrain.errors import ContractError
from fedtrain.files.layout import Array
from fedtrain.strategies import loading
from fedtrain.strategies.base import Strategy, UpdateStats


class Custom(Strategy):
    """The strategy that `document` names with `class` and `parameters`, in round `number`.

    Raises ContractError (StrategyInvalid) if the class cannot be loaded.
    """

    name: ClassVar[str] = CUSTOM_STRATEGY

    def __init__(self, document: Mapping[str, Any], number: int) -> None:
        self._path = str(document.get("class"))
        self._own = loading.load_strategy(self._path, document.get("parameters") or {}, number)
        self._slots, self._minimum = loading.read_traits(self._path, self._own)
        self.source_digest = loading.hash_source(self._path, self._own)
        self.coordinatewise, self.pairwise = self._own.coordinatewise, self._own.pairwise

    @property
    def minimum(self) -> int:
        return self._minimum

    @property
    def slots(self) -> Mapping[str, float]:
        return self._slots

    def check_saved_slots(self, saved: Collection[str]) -> None:
        """Refuse a class whose slots were renamed, added or removed since they were saved."""
        if set(saved) != self._slots.keys():
            raise self._fail(
                f"slots has {sorted(self._slots)}, but the saved state has {sorted(saved)}",
                "restore the saved names in the class first, or start a new training",
            )

    def coefficients(self, stats: UpdateStats) -> Array:
        result = self._call("coefficients", _copy_stats(stats))
        return self._check("coefficients returned", result, stats.weights)

    def buffer_weights(self, stats: UpdateStats, coefficients: Array) -> Array:
        result = self._call("buffer_weights", _copy_stats(stats), coefficients.copy())
        return self._check("buffer_weights returned", result, stats.weights)

    def combine(self, stack: Array, coefficients: Array) -> Array:
        result = self._call_on_piece("combine", stack, coefficients.copy())
        return self._check("combine returned", result, stack[0])

    def step(self, base: Array, delta: Array, slots: Mapping[str, Array]) -> Array:
        given = dict(slots)
        result = self._check("step returned", self._call_on_piece("step", base, delta, given), base)
        if given.keys() != slots.keys():
            name = min(map(str, given.keys() ^ slots.keys()))
            raise self._fail(
                f"step added or removed the slot {name!r}, but only `slots` may name them"
            )
        # Copy all slots before writing to any, because `step` may have swapped two arrays.
        new = {
            name: self._check(f"step set slots[{name!r}] to", given[name], base) for name in slots
        }
        for name, values in new.items():
            np.copyto(slots[name], values)
        return result

    def _call(self, method: str, *arguments: Any) -> Any:
        try:
            return getattr(self._own, method)(*arguments)
        except (Exception, SystemExit) as error:
            raise self._fail(f"{method} raised {loading.report_error(error)}") from error

    def _call_on_piece(self, method: str, *arguments: Any) -> Any:
        """Call a method that threads run for many pieces, so that it must not set attributes."""
        before = dict(vars(self._own))
        result = self._call(method, *arguments)
        for name, value in dict(vars(self._own)).items():
            is_cache = isinstance(getattr(type(self._own), name, None), functools.cached_property)
            if not is_cache and (name not in before or before[name] is not value):
                hint = "keep state in `slots`, and count rounds with self.round"
                raise self._fail(f"{method} set self.{name}, which no later round sees ({hint})")
        return result

    def _check(self, what: str, values: Any, like: Array) -> Array:
        """A copy of `values` in the dtype of `like`, if it has that shape and is finite."""
        if not isinstance(values, np.ndarray) or values.dtype.kind != "f":
            is_array = isinstance(values, np.ndarray)
            found = f"an array of {values.dtype}" if is_array else type(values).__name__
            raise self._fail(f"{what} {found} instead of a numpy array of floats")
        if values.shape != like.shape:
            raise self._fail(f"{what} an array of shape {values.shape} instead of {like.shape}")
        with np.errstate(over="ignore"):
            copy = np.array(np.ma.filled(values, np.nan), like.dtype)  # type: ignore[no-untyped-call, unused-ignore]
        if not np.isfinite(copy).all():
            raise self._fail(f"{what} an array with NaN or infinity")
        return copy

    def _fail(self, problem: str, remedy: str = "fix the class first") -> ContractError:
        return ContractError("StrategyFailed", f"{self._path}.{problem}; {remedy}")


def _copy_stats(stats: UpdateStats) -> UpdateStats:
    """A copy that the user's class may change, since the aggregator reads the weights again."""
    products = None if stats.products is None else stats.products.copy()
    return replace(stats, weights=stats.weights.copy(), products=products)
