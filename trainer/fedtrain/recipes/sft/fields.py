"""Scores an answer field by field, if the expected one is a JSON object.

A field of a nested object is named by its path, and a list's items count one by one, in any order.
Null and an empty text, list or object are no values at any depth, so they earn nothing even where
they are right.
"""

import json
from collections import Counter
from collections.abc import Iterator

from fedtrain.contract import FIELD_F1, VALID_JSON, WORST_FIELD_F1
from fedtrain.recipes.training.leads import Part
from fedtrain.recipes.training.scorer import Totals

type _Values = Counter[tuple[str, str]]
"""How often each field has each value, which is written as JSON."""

_EMPTY: tuple[object, ...] = (None, "", [], {})


def count_fields(totals: Totals, answer: str, expected: str) -> Part | None:
    """Add a record to `totals` and return its part of `field_f1`, if it expects a JSON object."""
    if (wanted := _read_values(expected)) is None:
        return None
    said = _read_values(answer)
    totals["objects"] += 1
    totals["valid objects"] += said is not None
    said = said or Counter()
    right = said & wanted
    for kind, values in (("expected", wanted), ("said", said), ("right", right)):
        for (field, _), count in values.items():
            totals[f"{kind} values", field] += count
    part = Part(2 * right.total(), said.total() + wanted.total())
    totals["field amount"] += part.amount
    totals["field weight"] += part.weight
    return part


def summarize_fields(totals: Totals) -> dict[str, float]:
    """The metrics, if all answers should be JSON objects. None of them names a field."""
    if not totals["objects"] or totals["objects"] != totals["answers"]:
        return {}
    metrics = {VALID_JSON: totals["valid objects"] / totals["objects"]}
    if by_field := score_fields(totals):
        metrics[FIELD_F1] = totals["field amount"] / totals["field weight"]
        metrics[WORST_FIELD_F1] = min(by_field.values())
    return metrics


def score_fields(totals: Totals) -> dict[str, float]:
    """The F1 score of each field for which some record expects a value."""
    scores = {}
    for name, expected in totals.items():
        match name:
            case ("expected values", str(field)):
                said = totals["said values", field]
                scores[field] = 2 * totals["right values", field] / (said + expected)
    return scores


def _read_values(text: str) -> _Values | None:
    """The values of a JSON object, or None for any other text."""
    try:
        parsed = json.loads(text, parse_float=_read_number, parse_constant=_refuse_constant)
        return Counter(_list_values(_drop_empty(parsed), "")) if isinstance(parsed, dict) else None
    except ValueError, RecursionError:
        return None


def _drop_empty(value: object) -> object:
    """The value without its empty members, including those that hold only empty ones."""
    if isinstance(value, dict):
        members = {key: _drop_empty(inner) for key, inner in value.items()}
        return {key: inner for key, inner in members.items() if inner not in _EMPTY}
    if isinstance(value, list):
        return [item for item in map(_drop_empty, value) if item not in _EMPTY]
    return value


def _list_values(value: object, field: str) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _list_values(inner, f"{field}.{key}" if field else key)
        return
    for item in value if isinstance(value, list) else [value]:
        yield field, json.dumps(item, sort_keys=True)


def _read_number(text: str) -> float:
    """JSON has one kind of number, so 72.0 is 72."""
    number = float(text)
    return int(number) if number.is_integer() else number


def _refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not JSON, although Python reads it")
