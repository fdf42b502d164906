"""Makes a notebook's folder with a training script in numpy; ends all runs after each test."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fedoperator.notebook import FederatedTraining
from fedoperator.runtime import processes

ROOT = Path(__file__).parents[2]
PATHS = os.pathsep.join(str(ROOT / name) for name in ("operator", "trainer"))

SCRIPT = '''
"""A mean, learnt by participants who each know one number; SLEEP and FAIL disturb them."""

import os
import time

import numpy as np
from fedtrain import rounds

mine = float(os.environ.get("MINE", "1"))
model = {"w": np.zeros(3, np.float32), "b": np.zeros(2, np.float32)}
for rnd in rounds(model, evaluate=lambda m: {"w": float(m["w"].mean())}):
    time.sleep(float(os.environ.get("SLEEP", "0")))
    if os.environ.get("FAIL") == str(rnd.number):
        raise ValueError("no luck")
    model["w"] += 0.5 * (mine - model["w"])
    rnd.submit(samples=10, metrics={"w": mine, "seen": rnd.number})
'''


def a_federation(*, sleep: float = 0.0, fail: int = 0, **spec: Any) -> FederatedTraining:
    """A training with two participants, whose data are the numbers 1 and 3; keyword arguments
    replace the training's fields.
    """
    env = [{"name": "SLEEP", "value": str(sleep)}, {"name": "FAIL", "value": str(fail)}]
    others = {"env": [*env, {"name": "MINE", "value": "3"}]}
    given = {
        "rounds": 3,
        "trainer": {"image": "mean", "command": ["python", "train.py"], "env": env},
        "participants": ["north", {"name": "south", "trainer": others}],
        "exchange": {"size": "1Gi"},
        "evaluation": {"by": "north"},
        "keep": {"last": 2},
        "pods": "Resident",  # resident pods run several rounds in the least time
    }
    return FederatedTraining("mean", **{**given, **spec})


@pytest.fixture(scope="session")
def federation() -> Callable[..., FederatedTraining]:
    return a_federation


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The test's current folder, which contains train.py.

    After the test, the fixture ends all processes that were started in this folder.
    """
    (tmp_path / "train.py").write_text(SCRIPT)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", PATHS)
    yield tmp_path
    for children in tmp_path.glob("*/children"):
        processes.kill(str(children))


@pytest.fixture(scope="session")
def undisturbed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a finished `fedtrain run` of three rounds, shared by tests that only read
    it."""
    here = tmp_path_factory.mktemp("notebook")
    (here / "train.py").write_text(SCRIPT)
    (here / "federation.yaml").write_text(a_federation().to_yaml())
    command = [sys.executable, "-m", "fedoperator.cli", "run", "federation.yaml", "--out", "out"]
    environment = os.environ | {"PYTHONPATH": PATHS}
    subprocess.run(
        [*command, "--quiet"],
        cwd=here,
        env=environment,
        check=True,
        timeout=120,
        capture_output=True,
    )
    return here / "out"
