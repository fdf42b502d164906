"""Shared helpers live in `tests.support`, nothing outside `tests` depends on the tests, and the
source has no import cycle."""

import ast
import graphlib
import re
import subprocess
import sys

import grimp
import pytest

from tests.support.kubectl import ROOT

# A pattern, not a syntax tree, so that it also finds imports in scripts that tests hold as strings.
IMPORT = re.compile(
    r"\bfrom (tests[\w.]*) import (\([^)]*\)|.*)|^ *import (tests\b[\w.]*)", re.MULTILINE
)
TEST_MODULE = re.compile(r"\.(test_\w+|conftest)\b")


def imports_from_tests(source: str) -> list[str]:
    """The dotted names that the source imports from the package `tests`."""
    found = []
    for package, names, module in IMPORT.findall(source):
        found += [module] if module else [f"{package}.{n}" for n in re.findall(r"\w+", names)]
    return found


def imports_in(folder: str) -> list[tuple[str, str]]:
    files = [file for file in (ROOT / folder).rglob("*.py") if not file.samefile(__file__)]
    assert files, f"{folder} has no Python files"
    return [
        (str(file.relative_to(ROOT)), name)
        for file in files
        for name in imports_from_tests(file.read_text())
    ]


def test_no_test_imports_a_test_module_or_a_conftest() -> None:
    wrong = [(file, name) for file, name in imports_in("tests") if TEST_MODULE.search(name)]
    assert wrong == [], "move what several tests share to tests/support"


@pytest.mark.parametrize("folder", ["benchmarks", "devcluster", "examples", "generate", "release"])
def test_tools_and_examples_do_not_import_the_tests(folder: str) -> None:
    assert imports_in(folder) == [], "move what they share to benchmarks/harness or devcluster"


@pytest.mark.parametrize(
    "statement",
    [
        "from tests.rounds.test_quorum import late",
        "from tests.conftest import kubectl",
        "from tests.rounds import (\n    test_quorum,\n)",
        "import tests.rounds.test_quorum",
    ],
)
def test_every_form_of_import_is_found(statement: str) -> None:
    assert any(TEST_MODULE.search(name) for name in imports_from_tests(statement))


def test_no_module_imports_itself_through_others() -> None:
    """The contracts only compare siblings, so they miss a cycle through their `__init__.py`."""
    graph = grimp.build_graph("fedoperator", "fedtrain", cache_dir=None)
    imports = {name: graph.find_modules_directly_imported_by(name) for name in graph.modules}
    graphlib.TopologicalSorter(imports).prepare()  # raises CycleError, which lists the modules


def list_early_uses(source: str) -> list[str]:
    """The lazily imported names that a module uses outside of its functions."""
    tree = ast.parse(source)
    imports = [node for node in tree.body if getattr(node, "is_lazy", False)]
    lazy = {alias.asname or alias.name.partition(".")[0] for one in imports for alias in one.names}
    used, waiting = [], list(tree.body)
    while waiting:
        node = waiting.pop()
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            waiting += [*node.decorator_list, *node.args.defaults]
            waiting += filter(None, node.args.kw_defaults)
        elif isinstance(node, ast.Name) and node.id in lazy:
            used.append(node.id)
        elif isinstance(node, ast.AnnAssign) and isinstance(node.annotation, ast.Constant):
            waiting.append(ast.parse(str(node.annotation.value)))  # quotes do not help
        elif isinstance(node, ast.TypeAlias):
            continue  # its value is lazy too
        elif not isinstance(node, ast.If) or ast.unparse(node.test) != "__name__ == '__main__'":
            waiting += ast.iter_child_nodes(node)
    return used


def test_no_lazy_import_is_resolved_when_its_module_loads() -> None:
    """That would slow down every importer, and fail without an optional package."""
    field = "lazy from torch import Tensor\n@dataclass\nclass Row:\n    ids: Tensor"
    assert list_early_uses(field) == ["Tensor"], "a dataclass evaluates its annotations"
    files = [*(ROOT / "operator").rglob("*.py"), *(ROOT / "trainer").rglob("*.py")]
    sources = {file: text for file in files if "\nlazy " in (text := file.read_text())}
    assert sources
    assert [(file, name) for file in sources for name in list_early_uses(sources[file])] == []


@pytest.mark.processes
@pytest.mark.real_python
def test_datasets_can_pickle_a_function_that_mentions_the_sdk() -> None:
    """`Dataset.map` uses dill, which copies a package that was installed with `pip install -e`."""
    code = "import datasets, fedtrain; datasets.fingerprint.Hasher.hash(lambda: fedtrain.data_dir)"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT / "trainer", check=True, timeout=120)
