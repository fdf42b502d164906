"""Tests the page about migrating from Flower and NVIDIA FLARE: runs fedtrain's code, and checks
the other frameworks' code.
"""

import ast
import runpy
from pathlib import Path

import pytest
import yaml

from fedtrain.contract import Role
from tests.support.docs import DOCS, ROOT, blocks, run, write_files
from tests.support.rounds.simulator import a_cluster
from tests.support.tiers import for_release

PAGE = DOCS / "how-to" / "migrate.md"
FILES = {title: text for kind in ("python", "yaml") for title, text in blocks(PAGE, kind) if title}
THEIRS = {"flower": ("client_app.py", "server_app.py"), "flare": ("client.py", "job.py")}


def test_every_file_of_the_page_is_ours_or_theirs() -> None:
    ours = {"task.py", "train.py", "federation.yaml"}
    assert set(FILES) == ours.union(*THEIRS.values())


@for_release
@pytest.mark.processes
def test_our_side_learns_the_digits(tmp_path: Path) -> None:
    folder = tmp_path / "ours"
    folder.mkdir()
    write_files(PAGE, folder)
    run("fedtrain run federation.yaml --out out --quiet", folder)
    status = yaml.safe_load((folder / "out" / "status.yaml").read_text())
    assert (status["phase"], status["round"]) == ("Succeeded", 3)
    assert status["metrics"]["accuracy"] > 0.8


@pytest.mark.thorough
def test_the_ported_evaluation_is_weighted_as_in_flower(tmp_path: Path) -> None:
    import torch

    from fedtrain.participant.submit_checks import parse_evaluation

    write_files(PAGE, tmp_path)
    evaluate = runpy.run_path(str(tmp_path / "task.py"))["evaluate"]
    cluster = a_cluster(2, rounds=2, evaluation={}).in_round(2)
    for name, right, records in (("north", 810, 900), ("south", 10, 100)):
        model = torch.nn.Dropout(1.0)  # always answers 1, but only in evaluation mode
        x, y = torch.tensor([[0.0, 1.0]] * records), (torch.arange(records) < right).long()
        metrics, samples = parse_evaluation(evaluate(model, x, y))
        cluster.succeed(cluster.task(name, Role.EVALUATE), metrics=metrics, samples=samples)
    assert cluster.settle().round(1).status.metrics == pytest.approx({"accuracy": 0.82})


@pytest.mark.parametrize("name", THEIRS)
def test_their_side_is_python_and_uses_the_shared_model_alone(name: str) -> None:
    theirs = {file: FILES[file] for file in THEIRS[name]}
    shared = ast.parse(FILES["task.py"])
    offered = {n.name for n in shared.body if isinstance(n, ast.FunctionDef)} | {"PARTS"}
    for file, text in theirs.items():
        tree = ast.parse(text, file)
        used = {
            node.attr
            for node in ast.walk(tree)
            if isinstance(node, ast.Attribute)
            and isinstance(node.value, ast.Name)
            and node.value.id == "task"
        }
        assert used <= offered
        assert used, f"{file} does not use task.py"


@pytest.mark.parametrize("name", THEIRS)
def test_the_other_frameworks_code_imports_only_what_the_benchmark_imports(name: str) -> None:
    """The benchmark runs Flower and NVIDIA FLARE, so the names that the benchmark imports are known
    to exist.
    """
    folder = ROOT / "benchmarks" / "federations"
    tried = set()
    for file in (*folder.glob(f"{name}_*.py"), *(folder / f"{name}_app").glob("*.py")):
        tried |= imports(file.read_text())
    for file in THEIRS[name]:
        assert {i for i in imports(FILES[file]) if i.startswith(("flwr", "nvflare"))} <= tried, file


def imports(text: str) -> set[str]:
    found = set()
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            found |= {f"{node.module}.{alias.name}" for alias in node.names}
    return found
