"""`fedtrain run` trains a recipe within a privacy budget, and only the evaluator reports scores."""

import json
import re
import subprocess
import sys

import pytest
import yaml

from tests.support.privacy.language import ODD, ORDINARY
from tests.support.recipes.sft import a_model, a_tokenizer

pytestmark = [pytest.mark.release, pytest.mark.processes]

TRAINING = """
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: private}
spec:
  rounds: 2
  pods: Resident
  model: {base: {claimName: base}}
  recipe:
    name: SFT
    data: {files: [train.*], testFiles: [test.*], columns: {patient: id}}
    steps: 4
    batchSize: 30
    learningRate: 0.03
  adapters: {aggregation: Product, rank: 2}
  privacy: {budget: {epsilon: 8, delta: 0.00001}}
  evaluation:
    every: 2
    baselines: [Initial]
    evaluator: {name: registry, data: {claimName: tests}}
  participants:
  - {name: north, data: {claimName: north}, scratch: {claimName: scratch}}
"""


def test_the_model_improves_and_the_participants_log_has_no_loss_or_count(tmp_path):
    a_model().save_pretrained(tmp_path / "base")
    a_tokenizer().save_pretrained(tmp_path / "base")
    rows = ORDINARY + [row | {"id": f"other {row['id']}"} for row in ORDINARY] + ODD
    files = {"north/train": rows, "north/test": rows[:3], "tests/test": rows[:9]}
    for name, records in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / f"{name}.jsonl").write_text("\n".join(map(json.dumps, records)))
    (tmp_path / "scratch").mkdir()
    (tmp_path / "private.yaml").write_text(TRAINING)
    claims = [f"--claim={name}={name}" for name in ("base", "north", "tests", "scratch")]
    command = [sys.executable, "-m", "fedoperator.cli", "run", "private.yaml", "--out=out", *claims]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=600)
    assert ended.returncode == 0, ended.stdout + ended.stderr

    status = yaml.safe_load((tmp_path / "out/status.yaml").read_text())
    assert status["metrics"]["loss"] < status["baselines"]["mean"]["initial"]["loss"]
    logs = [file.read_text() for file in (tmp_path / "out").rglob("*.log")]
    (log,) = [text for text in logs if "private step 4 of 4" in text]
    assert not re.search(r"loss|read \d", re.sub(r"/\S+", "", log))
    (counts,) = (tmp_path / "scratch").rglob("data.log")
    assert f"read {len(rows)} records" in counts.read_text()
