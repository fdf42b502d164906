"""`fedtrain run` tries a blocked training again before it gives up again."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest
import yaml

pytestmark = [pytest.mark.processes, pytest.mark.release]

SCRIPT = """\
import os
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(4, np.float32)}
for rnd in rounds(model):
    assert os.path.exists("fixed")
    model["w"] += 1
    rnd.submit(samples=1)
"""


def test_a_new_hub_does_not_count_as_another_attempt_of_the_scripts(tmp_path):
    spec = {"rounds": 1, "retries": 0, "pods": "Resident", "participants": [{"name": "north"}]}
    spec["trainer"] = {"image": "none", "command": ["python", "train.py"]}
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = {**about, "metadata": {"name": "study"}, "spec": spec}
    (tmp_path / "federation.yaml").write_text(yaml.safe_dump(document))
    (tmp_path / "train.py").write_text(SCRIPT)
    command = [sys.executable, "-m", "fedoperator.cli", "run", "federation.yaml", "--out=out"]
    assert subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=120).returncode == 3

    (tmp_path / "fixed").touch()
    # Make sure that the back-off outlasts the start of the second run's hub.
    file = tmp_path / "out/rounds/study-00001.yaml"
    record = yaml.safe_load(file.read_text())
    record["status"]["notBefore"] = (datetime.now(UTC) + timedelta(seconds=6)).isoformat()
    file.write_text(yaml.safe_dump(record))
    again = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert again.returncode == 0, again.stderr
