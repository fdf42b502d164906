"""`fedtrain run` works without the functions, signals and files that macOS lacks."""

import os
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file

from fedoperator.cli import main
from tests.support.local.federation import PATHS, ROOT

pytestmark = [pytest.mark.processes, pytest.mark.release]

LARGE = """
import sys

import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(5_000_000, np.float32)}
for rnd in rounds(model):
    model["w"] += float(sys.argv[1])
    rnd.submit(samples=1)
"""


@pytest.fixture
def macos(tmp_path: Path) -> dict[str, str]:
    """The variables that make every Python process of a run look like one on macOS."""
    (processes := tmp_path / "processes").mkdir()
    paths = os.pathsep.join([str(ROOT / "tests/support/local/macos"), PATHS])
    return {"PYTHONPATH": paths, "MACOS_PROCESSES": str(processes)}


def run_to_the_end(federation: Any, macos: dict[str, str]) -> str:
    """Fails at the first crash, because the run would retry an aggregation forever."""
    process = federation.start(**macos)

    def find_crashes() -> list[str]:
        logs = (path.read_text() for path in federation.out.glob("logs/*.log"))
        return [log for log in logs if "Traceback" in log]

    federation.wait_for(lambda: process.poll() is not None or find_crashes(), 180)
    assert find_crashes() == []
    output, errors = process.communicate()
    assert process.returncode == 0, errors
    commands = " ".join(path.read_text() for path in Path(macos["MACOS_PROCESSES"]).iterdir())
    for program in ("fedoperator.cli", "fedtrain.launch", "fedtrain.aggregation", "train.py"):
        assert program in commands
    return str(output)


def test_the_quick_start_passes(federation: Any, macos: dict[str, str]) -> None:
    for name in ("federation.yaml", "train.py"):
        shutil.copy(ROOT / "examples/00-first" / name, federation.folder)
    assert "Succeeded: 3 rounds published" in run_to_the_end(federation, macos)
    assert federation.status["metrics"]["accuracy"] > 0.9


def test_a_tensor_of_several_tiles_is_averaged(federation: Any, macos: dict[str, str]) -> None:
    (federation.folder / "train.py").write_text(LARGE)
    run_to_the_end(federation.of({"a": ["1"], "b": ["3"]}, rounds=1), macos)
    assert main.main(["export", str(federation.out), str(federation.folder / "model")]) == 0
    weights = load_file(federation.folder / "model/model.safetensors")["w"]
    np.testing.assert_array_equal(weights, np.full(5_000_000, 2, np.float32))
