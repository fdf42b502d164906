"""With `pytest --fork`, a forked program cannot be told from a real one by what tests look at."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.kubectl import ROOT

pytestmark = [pytest.mark.processes, pytest.mark.linux]

ENVIRONMENT = {
    "PATH": os.environ["PATH"],
    "PYTHONPATH": f"{ROOT}/trainer",
    "OMP_NUM_THREADS": "1",
}

REPORTS = """
import json, os, sys
was_imported = "numpy" in sys.modules
import numpy as np
import fedtrain

assert "torch" not in sys.modules
os.write(int(sys.argv[1]), b"inherited")
seen = [sys.argv, os.getcwd(), dict(os.environ), sys.path, os.umask(0), input()]
print(json.dumps([was_imported, np.random.rand(), seen]))
sys.exit(3)
"""
WAITS = """
import fcntl, signal, sys, time
import fedtrain

signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
lock = open("lock", "w")
fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
print("waiting", flush=True)
time.sleep(60)
"""


@pytest.fixture(scope="module")
def pythons():
    """The real Python and the one that forks, with or without the option."""
    from tests.support.forking import plugin

    with plugin.run_master() as sockets, plugin.make_programs(sockets) as python:
        yield plugin.REAL_PYTHON, python


def report(python, folder, **variables):
    (folder / "script.py").write_text(REPORTS)
    with (folder / "passed").open("wb") as passed:
        ended = subprocess.run(
            [python, "script.py", str(passed.fileno())],
            cwd=folder,
            env=ENVIRONMENT | {"LANG": "C.UTF-8", "WORD": "größe"} | variables,
            pass_fds=[passed.fileno()],
            umask=0o027,
            input="typed\n",
            capture_output=True,
            text=True,
            timeout=120,
        )
    assert (ended.returncode, (folder / "passed").read_text()) == (3, "inherited"), ended.stderr
    return json.loads(ended.stdout)


def test_a_fork_sees_what_a_real_process_sees_and_has_its_own_random_numbers(pythons, tmp_path):
    real, forking = pythons
    was_imported, numbers, seen = zip(
        *(report(python, tmp_path) for python in (real, forking, forking)), strict=True
    )
    assert was_imported == (False, True, True)
    assert len(set(numbers)) == 3
    assert seen[0] == seen[1] == seen[2]


def test_code_from_another_folder_gets_a_real_interpreter(pythons, tmp_path):
    was_imported, *_ = report(pythons[1], tmp_path, PYTHONPATH=f"{tmp_path}:{ROOT}/trainer")
    assert not was_imported


def test_signals_reach_a_fork_and_its_end_is_that_of_its_client(pythons, tmp_path):
    (tmp_path / "script.py").write_text(WAITS)
    ends = {signal.SIGKILL: -9, signal.SIGTERM: 7, signal.SIGINT: -2, signal.SIGHUP: -1}
    for number, code in ends.items():
        command = [pythons[1], "script.py"]
        with subprocess.Popen(command, cwd=tmp_path, env=ENVIRONMENT, stdout=subprocess.PIPE) as it:
            assert it.stdout.readline() == b"waiting\n"  # so the last one has freed the lock
            it.send_signal(number)
            assert it.communicate(timeout=30)[0] == b""
            assert it.returncode == code


def test_every_module_that_a_server_imports_exists():
    """A server that fails is replaced by real interpreters, which would only be slow."""
    from tests.support.forking import programs

    folders = [ROOT / "operator", ROOT / "trainer", *map(Path, sys.path)]
    for module in {module for modules in programs.IMPORTS.values() for module in modules}:
        paths = [folder / module.replace(".", "/") for folder in folders]
        assert any(path.is_dir() or path.with_suffix(".py").exists() for path in paths), module
