"""The examples teach the defaults."""

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation import served
from fedoperator.client.manifest import parse_trainings
from tests.support.docs import ROOT

FILES = [
    file
    for file in sorted((ROOT / "examples").rglob("*.yaml"))
    if "kind: FederatedTraining" in file.read_text()
]


@pytest.mark.parametrize("file", FILES, ids=lambda file: f"{file.parent.name}/{file.name}")
def test_an_example_is_served_if_it_can_be(file):
    (training,) = parse_trainings(file.read_text())
    spec = TrainingSpec.model_validate(training["spec"])
    assert (served.choose_access(spec) == "Served") == served.can_serve(spec)
