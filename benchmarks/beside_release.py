"""Runs the same work with a release's code and with this checkout's, for `benchmarks.finetune`."""

import ctypes
import os
import re
import resource
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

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
    for name in ("prepare.py", "ask.py"):  # Both versions do the release's work.
        shutil.copy(old / EXAMPLE / name, new / EXAMPLE)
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
    before = _count_seconds()
    command = [sys.executable, *words]
    output = subprocess.check_output(command, cwd=code, env=environment, text=True, timeout=14400)
    return _count_seconds() - before, output


def _count_seconds() -> float:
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


def measure_example(work: Path, *, tiny: bool = False) -> list[str]:
    versions = copy_versions(work)
    document = yaml.safe_load((versions[RELEASE] / EXAMPLE / "federation.yaml").read_text())
    spec = document["spec"]
    if tiny:
        spec |= {"rounds": 1, "participants": spec["participants"][:1]}
        spec["recipe"] |= {"steps": 1, "batchSize": 1}
        spec["evaluation"] = {"by": "Participants"}
    hub_download.fetch(spec["model"]["base"]["hub"], None, None, early=False)  # also reads it
    run_python(versions[TODAY], ["-c", "import peft, transformers.trainer"])
    claims = [f"--claim={one['name']}=data/{one['name']}" for one in spec["participants"]]
    cli, manifest = ["-m", "fedoperator.cli"], f"{EXAMPLE}/federation.yaml"
    commands = {
        "`prepare.py`": [f"{EXAMPLE}/prepare.py", "data"],
        "`fedtrain run`": [*cli, "run", manifest, "--out=out", "--jobs=3", *claims],
        "`fedtrain export --merge`": [*cli, "export", "out", "model", "--merge"],
        "`ask.py`": [f"{EXAMPLE}/ask.py", "model", "data/north/test.csv"],
    }
    rows: dict[str, list[float]] = {title: [] for title in commands}
    answers = []
    for name, code in versions.items():
        (code / manifest).write_text(yaml.safe_dump(document))  # the release's settings for both
        for title, words in commands.items():
            seconds, output = run_python(code, words)
            rows[title].append(seconds)
            print(f"{output}{name}: {title} took {seconds:.1f} CPU seconds", flush=True)
            for table in code.glob("data/*/test.csv") if tiny else ():
                table.write_text("".join(table.read_text().splitlines(keepends=True)[:3]))
        answers.append(f"With {name}, {re.findall(r'[0-9]+ of .* accuracy .*', output)[-1]}.")
    rows["total"] = [sum(column) for column in zip(*rows.values(), strict=True)]
    settings = "one record to train on and two to test" if tiny else "the release's settings"
    return [
        f"The commands of the release's `make finetune`, with {settings}. The target for the "
        "whole example is a ratio of at most 0.6, within three right answers of the release.",
        _tabulate(rows),
        " ".join(answers),
    ]


def _tabulate(rows: Mapping[str, Sequence[float]]) -> str:
    head = [f"| CPU seconds of all processes | {RELEASE} | {TODAY} | ratio |", "|---|---|---|---|"]
    lines = (f"| {name} | {a:.1f} | {b:.1f} | {b / a:.2f} |" for name, (a, b) in rows.items())
    return "\n".join([*head, *lines])
