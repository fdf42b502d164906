"""A test that hangs fails at its time limit, and leaves nothing that CI would wait for."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.kubectl import ROOT
from tests.support.tiers import some

pytestmark = pytest.mark.processes

HANGS = {
    "in a fixture": """
@pytest.fixture(scope="session")
def hang(): time.sleep(100)
def test(hang): pass
""",
    "in the teardown after a failure": """
@pytest.fixture
def hang():
    yield
    time.sleep(100)
def test(hang): assert False
""",
    "with an alarm of its own": """
def hang():
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    signal.alarm(0)
    time.sleep(100)
def test(): hang()
""",
    "with a child that has its pipes": """
def hang():
    if os.fork() == 0:
        time.sleep(100)
        os._exit(0)
    os.wait()
def test(): hang()
""",
    "with the GIL": """
def hang(): re.match("(a+)+b", "a" * 32)
def test(): hang()
""",
}


def run_pytest(folder: Path, module: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run a module with the project's settings. This waits until no process has pytest's output."""
    for file in ("tests/conftest.py", "pyproject.toml"):
        shutil.copy(ROOT / file, folder)
    (folder / "test_a.py").write_text(f"import os, re, signal, time, pytest\n{module}")
    return subprocess.run(
        [sys.executable, "-m", "pytest", "test_a.py", *options],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": f"{ROOT}:{ROOT}/trainer"},
        capture_output=True,
        text=True,
        timeout=90,
    )


@pytest.mark.parametrize("name", some(list(HANGS), of=len(HANGS)))
def test_a_hang_fails_once_and_shows_its_stack(name: str, tmp_path: Path) -> None:
    options = ["--timeout=3", "-n1", "--dist=loadfile", "--fork"]
    ended = run_pytest(tmp_path, HANGS[name], *options)
    assert ended.returncode == 1
    assert "FAILED test_a.py::test" in ended.stdout
    assert ended.stderr.count(" in hang\n") == 1


LIMITS = """
import threading

def list_limits():
    return [one.interval for one in threading.enumerate() if isinstance(one, threading.Timer)]

def test_usual(): assert list_limits() == [1800]

@pytest.mark.release
def test_long(): assert list_limits() == [5400]
"""


def test_each_test_has_the_limit_of_its_tier_and_no_other(tmp_path: Path) -> None:
    assert " 2 passed" in run_pytest(tmp_path, LIMITS).stdout
