"""Runs the same work with a release's code and with this checkout's, for `benchmarks.finetune`."""

import ctypes
import os
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

ROOT = Path(__file__).parents[1]
RELEASE, TODAY = "8316e6ec", "this checkout"
EXAMPLE = "examples/02-lora-llm"
_PR_SET_CHILD_SUBREAPER = 36  # <linux/prctl.h>


def copy_versions(work: Path) -> dict[str, Path]:
    """A folder for each version, with its bytecode and without the optional compiled kernel."""
    old, new, parts = work / "old", work / "new", ("operator", "trainer", EXAMPLE)
    old.mkdir()
    archive = subprocess.check_output(["git", "archive", RELEASE, *parts], cwd=ROOT, timeout=60)
    subprocess.run(["tar", "-x"], input=archive, cwd=old, check=True, timeout=60)
    ignore = shutil.ignore_patterns("*.so", "__pycache__")
    for part in parts:
        shutil.copytree(ROOT / part, new / part, ignore=ignore)
    subprocess.run([sys.executable, "-m", "compileall", "-q", old, new], check=True, timeout=300)
    return {RELEASE: old, TODAY: new}


def run_python(
    code: Path, words: Sequence[str], variables: Mapping[str, str] | None = None
) -> tuple[float, str]:
    """Run Python in a version's folder. Returns the CPU time of all processes, and their output."""
    # A process counts once its parent has waited for it, so adopt those that lose their parent.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    environment = os.environ | {
        "PYTHONPATH": f"{code / 'operator'}:{code / 'trainer'}",
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "OMP_NUM_THREADS": "1",  # threads that wait for each other would count as work
        "CUDA_VISIBLE_DEVICES": "",
        **(variables or {}),
    }
    before = count_seconds()
    command = [sys.executable, *words]
    output = subprocess.check_output(command, cwd=code, env=environment, text=True, timeout=14400)
    return count_seconds() - before, output


def count_seconds() -> float:
    """Wait for all children, and return their CPU time so far."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        try:
            os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            usage = resource.getrusage(resource.RUSAGE_CHILDREN)
            return usage.ru_utime + usage.ru_stime
        time.sleep(0.05)
    raise TimeoutError("a process has outlived its command by a minute")
