"""Measures `make run` beside the `make finetune` of 0.4.0, for `benchmarks.finetune`."""

import itertools
import os
import shutil
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import yaml

from benchmarks import beside_release
from benchmarks.federations import watching
from benchmarks.harness.checkout import link_environment
from fedtrain.files import hub_download

ROOT = beside_release.ROOT
RELEASE = "c4f6ccda"
PARTS = ("Makefile", "constraints.txt", "examples", "operator", "pyproject.toml", "trainer")
_SAMPLE_SECONDS = 2
_TIME_LIMIT = 4 * 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """memory: the largest sum of the processes' PSS. silence: the longest time without a line."""

    cpu_seconds: float
    memory: int
    silence: float


def copy_versions(work: Path) -> tuple[Path, Path]:
    """The release's checkout and this one, with their bytecode and without the compiled kernel."""
    old, new = work / "old", work / "new"
    old.mkdir()
    new.mkdir()
    archive = subprocess.check_output(["git", "archive", RELEASE, *PARTS], cwd=ROOT, timeout=60)
    subprocess.run(["tar", "-x"], input=archive, cwd=old, check=True, timeout=60)
    ignore = shutil.ignore_patterns("*.so", "__pycache__")
    for part in PARTS:
        if (ROOT / part).is_dir():
            shutil.copytree(ROOT / part, new / part, ignore=ignore)
        else:
            shutil.copy(ROOT / part, new)
    subprocess.run([sys.executable, "-m", "compileall", "-q", old, new], check=True, timeout=3600)
    for checkout in (old, new):
        link_environment(checkout)
    return old, new


def run_make(checkout: Path, target: str) -> Cost:
    """Run a target, and pass its output on. Raises CalledProcessError."""
    times, peak = [time.monotonic()], 0

    def relay(process: subprocess.Popen[str]) -> None:
        for line in process.stdout or ():
            times.append(time.monotonic())
            print(line, end="", flush=True)

    before = beside_release.count_seconds()
    with subprocess.Popen(
        ["timeout", str(_TIME_LIMIT), "make", target],
        cwd=checkout,
        env=os.environ | {"CUDA_VISIBLE_DEVICES": "", "MAKEFLAGS": ""},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        reader = threading.Thread(target=relay, args=(process,))
        reader.start()
        while reader.is_alive():
            peak = max(peak, watching.sum_descendants(watching.read_pss))
            reader.join(_SAMPLE_SECONDS)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, process.args)
    silence = max(later - earlier for earlier, later in itertools.pairwise(times))
    return Cost(cpu_seconds=beside_release.count_seconds() - before, memory=peak, silence=silence)


def measure(work: Path) -> list[str]:
    old, new = copy_versions(work)
    spec = yaml.safe_load((new / beside_release.EXAMPLE / "federation.yaml").read_text())["spec"]
    hub_download.fetch(spec["model"]["base"]["hub"], None, None, early=False)
    beside_release.run_python(new, ["-c", "import peft, transformers.trainer"])  # warms the caches
    rows = [
        "| | CPU seconds | Memory (PSS) | Longest silence | Accuracy |",
        "|---|---|---|---|---|",
    ]
    seconds = []
    for title, checkout, target, out in (
        ("`make run` of this checkout", new, "run", "runs/lora"),
        (f"`make finetune` of {RELEASE}", old, "finetune", "runs/specialties"),
    ):
        cost = run_make(checkout, target)
        status = yaml.safe_load((checkout / out / "status.yaml").read_text())
        seconds.append(cost.cpu_seconds)
        rows.append(
            f"| {title} | {cost.cpu_seconds:.0f} | {cost.memory / 2**30:.1f} GiB "
            f"| {cost.silence:.0f} s | {status['metrics']['accuracy']:.3f} |"
        )
        print(rows[-1], flush=True)
    return [
        "Both begin after their installation. The targets are half the release's CPU time, 6 GiB, "
        "15 s and an accuracy of 0.7.",
        "\n".join(rows),
        f"The ratio of the CPU times is {seconds[0] / seconds[1]:.2f}.",
    ]
