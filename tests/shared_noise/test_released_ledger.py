"""Released code that shares a folder counts the first total of a training with shared noise."""

import os
import subprocess
import sys
from dataclasses import replace

import pytest

from fedtrain.privacy import ledger
from tests.support.privacy.ledger_entries import LINE
from tests.support.privacy.shared_budget import a_task, spend
from tests.support.releases import unpack_release

pytestmark = pytest.mark.processes

ADDS_A_ROUND = """
import sys
from dataclasses import replace
from pathlib import Path
from fedtrain.privacy import ledger

folder = Path(sys.argv[1])
first = ledger.read(folder).lines[0]
print(ledger.record(folder, replace(first, round=2)).epsilon(1e-5))
"""


@pytest.mark.parametrize("commit", ["5cb97011", "216ec15e"])
def test_it_reads_and_extends_the_ledger_with_the_same_total(tmp_path, commit):
    folder = tmp_path / "scratch"
    ledger.set_limit(folder, 20, 1e-5)
    ledger.record(folder, LINE)
    for number, attempt in (1, 1), (1, 2), (2, 2):
        spend(folder, a_task(round=number, attempt=attempt))
    spend(folder, a_task(uid="everybody", shared_noise={"rate": 1}))

    environment = os.environ | {"PYTHONPATH": unpack_release(commit, tmp_path / "code")}
    command = [sys.executable, "-P", "-c", ADDS_A_ROUND, folder]
    printed = subprocess.check_output(command, env=environment, text=True, timeout=120)

    known = ledger.read(folder)
    assert known.epsilon(1e-5) == pytest.approx(float(printed), rel=1e-9)
    assert known.predictable_lines == (replace(LINE, round=2),)
    assert len(known.shared) == 4
