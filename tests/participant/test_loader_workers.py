"""A script without a main guard can use a DataLoader's workers and a process pool."""

import os
import subprocess
import sys

import pytest

from fedtrain.contract import TASK_ENV

pytestmark = [pytest.mark.processes, pytest.mark.linux, pytest.mark.real_python]

SCRIPT = """
import multiprocessing, torch
from fedtrain import rounds

print("top")
{before}
for rnd in rounds(torch.nn.Linear(1, 1)):
    print({inside})
    rnd.submit(samples=1)
"""
READ = "int(sum(torch.utils.data.DataLoader(range(4), num_workers=1)))"


@pytest.mark.parametrize(
    ("before", "inside", "printed"),
    [
        ("multiprocessing.RLock()  # as a progress bar does", READ, "6"),
        (
            "multiprocessing.set_start_method('spawn')",
            "multiprocessing.get_start_method()",
            "spawn",
        ),
    ],
    ids=["default", "chosen"],
)
def test_workers_are_forked_unless_the_script_spawns_them(tmp_path, before, inside, printed):
    (script := tmp_path / "train.py").write_text(SCRIPT.format(before=before, inside=inside))
    ended = subprocess.run([sys.executable, script], capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.split() == ["top", printed]


@pytest.mark.parametrize(
    ("start", "is_task", "method"),
    [
        ("import fedtrain", True, "fork"),
        ("multiprocessing.RLock(); import fedtrain", True, "fork"),
        ("from fedtrain import rounds", False, "fork"),
        ("import fedtrain", False, "forkserver"),
        ("import fedtrain; multiprocessing.set_start_method('spawn')", True, "spawn"),
        ("multiprocessing.set_start_method('spawn'); import fedtrain", True, "spawn"),
    ],
)
def test_a_pool_before_the_loop_forks_unless_the_script_spawns(start, is_task, method):
    code = f"import multiprocessing; {start}; print(multiprocessing.get_start_method())"
    environment = os.environ | ({TASK_ENV: "{}"} if is_task else {})
    command = [sys.executable, "-c", code]
    assert subprocess.check_output(command, env=environment, text=True, timeout=60) == f"{method}\n"
