"""Starts a real MLflow server, and runs a small training that `fedtrain run` sends to this
server.
"""

import os
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.local.federation import Federation
from tests.support.tracking.mlflow_server import mlflow_server

TWO = {"a": ["--part", "0"], "b": ["--part", "1"]}


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with mlflow_server(tmp_path_factory.mktemp("mlflow")) as address:
        yield address


@pytest.fixture(scope="session")
def client(server: str) -> Any:
    """MLflow's own client, to read the tracked values."""
    # MLflow's client would otherwise report its usage to the makers of MLflow.
    os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
    from mlflow.tracking import MlflowClient

    return MlflowClient(tracking_uri=server)


@pytest.fixture(scope="session")
def tracked(tmp_path_factory: pytest.TempPathFactory, server: str) -> Iterator[Federation]:
    """A finished run of two rounds and two participants whose spec.tracking has MLflow and
    TensorBoard.
    """
    made = Federation(tmp_path_factory.mktemp("tracked"))
    asked = {"mlflow": {"experiment": "lines"}, "tensorboard": {}}
    made.of(TWO, rounds=2, tracking=asked, evaluation={"by": "a"}, pods="Resident")
    result = made.run(MLFLOW_TRACKING_URI=server)
    (made.folder / "said").write_text(result.stdout)
    assert result.returncode == 0, result.stderr
    assert result.stderr == ""
    yield made
    made.close()
