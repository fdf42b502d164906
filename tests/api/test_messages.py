"""Tests the error messages about fields that have unusual bounds or descriptions."""

from typing import Any

import pytest
from pydantic_core import ErrorDetails

from fedoperator.api.validation import messages


def sentence_for(value: object, kind: str, **field: Any) -> str:
    """The error message about `spec.nodes`, an optional field, for a pydantic error of the type
    `kind`.
    """
    detail = ErrorDetails(type=kind, loc=("nodes",), msg="", input=value)
    return messages.describe_error(detail, {"properties": {"nodes": field}})


@pytest.mark.parametrize(
    ("field", "remedy"),
    [
        ({"type": "integer", "description": "Pods; 1 if left out."}, "for 1"),
        ({"type": "number", "description": "Share; 0.5 if left out."}, "for 0.5"),
        ({"type": "integer", "description": "Pods. Default: 1."}, "for 1"),
        ({"type": "number", "description": "Limit. Default: 1e-06."}, "for 1e-06"),
        ({"enum": ["TCP", "UDP"], "description": "TCP if left out."}, "for TCP"),
        ({"enum": ["TCP", "UDP"], "description": "Protocol. Default: TCP."}, "for TCP"),
        ({"type": "integer", "description": "Default: 100 for Median, 1 for Krum."}, ""),
        ({"type": "integer", "description": "Rank. Default: adapters.rank."}, ""),
        ({"enum": ["TCP", "UDP"], "description": "Unchanged if left out."}, ""),
        ({"type": "integer", "description": "All are used if left out."}, ""),
        ({"type": "string", "description": "The name is generated if left out."}, ""),
    ],
)
def test_only_a_value_of_the_field_counts_as_its_default(field: dict[str, Any], remedy: str):
    said = sentence_for(["x"], "type", **{"type": "string"} | field)
    assert said.endswith(f", or leave it out {remedy}".rstrip())


@pytest.mark.parametrize(
    ("bounds", "remedy"),
    [
        ({"minimum": 1}, "use a whole number, 1 or more"),
        ({"minimum": 1, "maximum": 9}, "use a whole number from 1 to 9"),
    ],
)
def test_a_fraction_gets_the_bounds_that_there_are(bounds: dict[str, int], remedy: str):
    said = sentence_for(1.5, "int_from_float", type="integer", **bounds)
    assert said == f"1.5 is not a whole number; {remedy}, or leave it out"


@pytest.mark.parametrize("title", [{}, {"title": "name"}])
def test_a_long_text_is_too_long(title: dict[str, str]):
    said = sentence_for("x" * 9, "string_too_long", type="string", maxLength=8, **title)
    assert said == '"xxxxxxxxx" is too long; use 8 characters or less, or leave it out'


def test_an_empty_text_is_too_short():
    said = sentence_for("", "string_too_short", type="string", minLength=1)
    assert said == '"" is too short; use 1 character or more, or leave it out'
