"""The fuzzer finds no bug in fedtrain, and finds the bugs that a test plants."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

ROOT = Path(__file__).parents[2]
BATCHES = 5
PLANTED = {
    "tensors may overlap": "from fedtrain.files import layout; "
    "layout._check_coverage = lambda *_: None",
    "a receipt of any version will do": "from fedtrain.contract import results; "
    "results.RECEIPT_VERSION = type('Any', (int,), {'__ne__': lambda *_: False})()",
    "an exception escapes": "from fedtrain.files import layout; "
    "layout._is_index_list = lambda _: True",
}


def fuzzer(
    *words: str, planted: str = "", timeout: float = 120
) -> subprocess.CompletedProcess[str]:
    run = "from tests.support.aggregation.fuzz.__main__ import main\nraise SystemExit(main())"
    program = f"{planted}\n{run}"
    path = os.pathsep.join([str(ROOT), str(ROOT / "trainer")])
    return subprocess.run(
        [sys.executable, "-c", program, *words],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": path, "OPENBLAS_NUM_THREADS": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=timeout,
        check=False,
    )


def test_the_fuzzer_finds_no_broken_law(tmp_path: Path) -> None:
    # Only `make soak` draws new cases, so that the tests of a commit never fail by chance.
    words = ("--batches", str(BATCHES), "--seconds", "600", "--seed", "1", "--keep", str(tmp_path))
    ended = fuzzer(*words, timeout=600)
    assert ended.returncode == 0, ended.stdout
    assert list(tmp_path.iterdir()) == []
    last = ended.stdout.splitlines()[-1]
    print(last)
    assert int(last.split()[0]) >= BATCHES, "hardly any cases"
    assert " accepted" in last, "a fuzzer needs accepted updates, too"
    assert " patches refused" in last


@pytest.mark.parametrize("name", PLANTED)
@pytest.mark.release
def test_it_finds_a_planted_bug_keeps_the_batch_and_reproduces_it(
    tmp_path: Path, name: str
) -> None:
    planted = PLANTED[name]
    # The fuzzer stops at the first bug.
    words = ("--seconds", "400", "--seed", "3", "--keep", str(tmp_path))
    found = fuzzer(*words, planted=planted, timeout=460)
    assert found.returncode == 1, found.stdout
    (kept,) = tmp_path.iterdir()
    assert (kept / "updates").is_dir()
    again = found.stdout.splitlines()[-1].partition("again with ")[2].split()
    folder = tmp_path / "again"
    assert fuzzer(*again, "--keep", str(folder), planted=planted).returncode == 1
    assert [path.name for path in folder.iterdir()] == [kept.name]
    assert fuzzer(*again, "--keep", str(tmp_path / "mended")).returncode == 0
