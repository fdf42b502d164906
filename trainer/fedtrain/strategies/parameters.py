"""Checks a strategy's parameters against the bounds in `fedtrain.contract`.

The API has checked them already, but the aggregator may be older or newer than the operator that
wrote its task.
"""

import operator
from collections.abc import Mapping
from typing import Any

from fedtrain.contract import PARAMETER_BOUNDS, STRATEGIES

_RELATIONS = {"gt": "above", "ge": "of at least", "lt": "below", "le": "at most"}


def parse_parameters(name: str, document: Mapping[str, Any]) -> dict[str, Any]:
    """All parameters of the strategy `name`: those in `document`, and defaults for the others.

    Raises ValueError for an unknown parameter or an invalid value.
    """
    defaults = STRATEGIES[name].defaults
    known = {camel_case(parameter): parameter for parameter in defaults}
    values = dict(defaults)
    for key, value in document.items():
        if key == "name":
            continue
        if key not in known:
            have = ", ".join(known) or "none"
            raise ValueError(f"strategy.{key}: {name} has no such parameter; it has {have}")
        parameter, default = known[key], defaults[known[key]]
        if value is None and default is None:
            continue
        if not _is_valid(parameter, value):
            usual = "its default" if default is None else f"{default:g}"
            raise ValueError(
                f"strategy.{key}: {value!r} is not {describe_bounds(parameter)}; "
                f"use one, or leave it out for {usual}"
            )
        values[parameter] = PARAMETER_BOUNDS[parameter].kind(value)
    return values


def describe_bounds(parameter: str) -> str:
    """The valid values of a parameter, such as "a number above 0 and at most 1e+06"."""
    limits = _limits(parameter)
    if PARAMETER_BOUNDS[parameter].kind is int:
        return f"a whole number from {limits['ge']} to {limits['le']}"
    *_, lower, upper = (f"{_RELATIONS[relation]} {limit:g}" for relation, limit in limits.items())
    return f"a number {lower} and {upper}"


def camel_case(name: str) -> str:
    first, *rest = name.split("_")
    return first + "".join(word.capitalize() for word in rest)


def _is_valid(parameter: str, value: Any) -> bool:
    if isinstance(value, bool) or not isinstance(value, (int, PARAMETER_BOUNDS[parameter].kind)):
        return False
    return all(getattr(operator, op)(value, limit) for op, limit in _limits(parameter).items())


def _limits(parameter: str) -> dict[str, float]:
    bounds = PARAMETER_BOUNDS[parameter]
    return {op: limit for op in _RELATIONS if (limit := getattr(bounds, op)) is not None}
