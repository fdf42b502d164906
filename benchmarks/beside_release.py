"""Runs the same work with a release's code and with this checkout's, for `benchmarks.finetune`."""

import ctypes
import os
import resource
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from fedtrain import contract
from fedtrain.files import hub_download

ROOT = Path(__file__).parents[1]
RELEASE, TODAY = "8316e6ec", "this checkout"
EXAMPLE = "examples/02-lora-llm"
ENCODER = "sentence-transformers/all-MiniLM-L6-v2"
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


def run_task(code: Path, work: Path, number: int) -> float:
    """The CPU time of a pod that makes the initial model (0), or attempt `number` of round 1."""
    first = "global/0/1"
    more: dict[str, Any] = {"role": contract.Role.INIT, "output": first}
    if number:
        manifest = (code / "exchange" / first / contract.MANIFEST_FILE).read_text()
        digest = contract.parse_result(contract.Role.INIT, manifest)["digest"]
        more = {
            "role": contract.Role.TRAIN,
            "output": contract.update_folder("north", 1, number),
            "model": contract.ModelRef(path=first, digest=digest),
        }
    names = {"training": "bench", "uid": "0123-4567", "participant": "north"}
    task = contract.ParticipantTask(
        round=min(number, 1), attempt=max(number, 1), parameters={"steps": 1}, **names, **more
    )
    (code / "exchange" / task.output).parent.mkdir(parents=True, exist_ok=True)
    variables = {
        contract.TASK_ENV: contract.encode_task(task),
        contract.ROOT_ENV: str(code / "exchange"),
        contract.BASE_ENV: str(work / "base"),
        contract.DATA_ENV: str(work / "data" / "north"),
        "PET_NPROC_PER_NODE": "1",
    }
    labels = '["cardiology","dermatology","gastroenterology","neurology","pulmonology","urology"]'
    command = ["torchrun", "-m", contract.RECIPES["TextClassification"].module, "--files=train.*"]
    command += [f"--labels={labels}", "--column=text=diagnosis", "--column=label=specialty"]
    return run_python(code, ["-m", "fedtrain.launch", "--", *command], variables)[0]


def measure_task(work: Path) -> list[str]:
    versions, turns = copy_versions(work), 3
    hub_download.link_files(*hub_download.fetch(ENCODER, None, None, early=False), work / "base")
    run_python(versions[RELEASE], [f"{EXAMPLE}/prepare.py", str(work / "data")])
    seconds: dict[str, list[float]] = {name: [] for name in versions}
    for number in range(1 + turns):  # making the initial model warms the caches
        for name, code in versions.items():
            seconds[name].append(run_task(code, work, number))
    rows = {f"turn {n}": [one[n] for one in seconds.values()] for n in range(1, 1 + turns)}
    rows["median"] = [statistics.median(one[1:]) for one in seconds.values()]
    return [
        "A task of `TextClassification` trains all weights for one step, from the "
        "start of `fedtrain.launch` to its exit. The target is a ratio of at most 0.7.",
        _tabulate(rows),
    ]


def _tabulate(rows: Mapping[str, Sequence[float]]) -> str:
    head = [f"| CPU seconds of all processes | {RELEASE} | {TODAY} | ratio |", "|---|---|---|---|"]
    lines = (f"| {name} | {a:.1f} | {b:.1f} | {b / a:.2f} |" for name, (a, b) in rows.items())
    return "\n".join([*head, *lines])
