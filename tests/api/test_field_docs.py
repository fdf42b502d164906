"""Tests that the description of each API field is the string literal below the field in the Python
source.
"""

import ast
import importlib
import inspect
import itertools
import pkgutil

import pydantic
import pytest

from fedoperator import api
from fedoperator.api.field_docs import read_descriptions


@pytest.mark.parametrize("name", [module.name for module in pkgutil.iter_modules(api.__path__)])
def test_the_description_of_a_field_is_the_string_under_it(name: str) -> None:
    module = importlib.import_module(f"{api.__name__}.{name}")
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.ClassDef) and _is_model(kind := getattr(module, node.name)):
            expected = _strings_under_fields(node)
            found = read_descriptions(kind)
            assert {field: found[field] for field in expected} == expected
            assert found.keys() - expected.keys() <= set().union(
                *map(read_descriptions, _bases(kind))
            )


def _is_model(kind: type) -> bool:
    return issubclass(kind, pydantic.BaseModel)


def _bases(kind: type[pydantic.BaseModel]) -> list[type[pydantic.BaseModel]]:
    return [base for base in kind.__bases__ if _is_model(base) and base is not pydantic.BaseModel]


def _strings_under_fields(node: ast.ClassDef) -> dict[str, str]:
    return {
        field.target.id: inspect.cleandoc(text.value.value)
        for field, text in itertools.pairwise(node.body)
        if isinstance(field, ast.AnnAssign)
        and isinstance(field.target, ast.Name)
        and isinstance(text, ast.Expr)
        and isinstance(text.value, ast.Constant)
        and isinstance(text.value.value, str)
    }
