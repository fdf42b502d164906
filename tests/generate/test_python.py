"""The Python API reference shows what the public modules export, and needs no torch."""

import ast
import inspect
import re
import subprocess
import sys

import pytest

import fedtrain
from fedoperator import notebook
from generate import ROOT, python


def test_every_export_and_public_method_has_a_heading() -> None:
    headings = set(re.findall(r"^#+ (\S+)$", python.page(), re.M))
    expected = {f"fedtrain.{name}" for name in fedtrain.__all__ if name != "__version__"}
    expected |= {f"fedoperator.notebook.{name}" for name in notebook.__all__}
    methods = inspect.getmembers(fedtrain.Round, inspect.isfunction)
    expected |= {f"Round.{name}" for name, _ in methods if not name.startswith("_")}
    expected |= {"fedtrain.hf.train_each_round", "fedtrain.errors.DataError"}
    assert expected - headings == set()


def test_the_page_is_generated_without_importing_the_sdk() -> None:
    script = "import sys, generate.python as p; p.page(); print(*sys.modules)"
    loaded = subprocess.check_output(
        [sys.executable, "-c", script], cwd=ROOT, text=True, timeout=60
    )
    assert {"torch", "transformers", "fedtrain"}.isdisjoint(loaded.split())


def test_an_export_without_a_definition_is_an_error() -> None:
    with pytest.raises(LookupError, match="missing"):
        python.find_definition("fedtrain", "missing")


@pytest.mark.parametrize(
    ("source", "shown"),
    [
        ("def f(self, a: int, /, b: int = 1) -> None: ...", "f(a: int, /, b: int = 1) -> None"),
        ("def f(*, a: 'Axes | None' = None) -> 'Run': ...", "f(*, a: Axes | None = None) -> Run"),
        ("def __init__(self, *a: str, b, **c: int) -> None: ...", "f(*a: str, b, **c: int)"),
    ],
)
def test_a_signature_is_shown_as_a_caller_sees_it(source: str, shown: str) -> None:
    (node,) = ast.parse(source).body
    assert isinstance(node, ast.FunctionDef)
    assert python.signature("f", node) == shown


def test_sections_become_tables_and_indented_blocks_become_code() -> None:
    docstring = """Train for
        one round.

            for x in loader:
                step(x)

        Args:
            batch: Patients per step,
                on average: 64.
            **parts: Either a | b.

        Returns:
            The loader.
        """
    assert python.render_docstring(inspect.cleandoc(docstring).strip()).split("\n\n") == [
        "Train for one round.",
        "```python\nfor x in loader:\n    step(x)\n```",
        "| Parameter | Description |\n| --- | --- |\n"
        "| `batch` | Patients per step, on average: 64. |\n| `**parts` | Either a \\| b. |",
        "**Returns:** The loader.\n",
    ]
