"""Trains with `fedtrain run`, and opens the export in a new process as its card says."""

import json
import re
import resource
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from benchmarks.labeling.tasks import MODEL, SITES, Task

_PREDICT = """
import json, sys
texts = json.load(sys.stdin)
if "tag" in globals():
    found = [[(int(one["start"]), int(one["end"])) for one in tag(text)] for text in texts]
elif "classify" in globals():
    found = [one["label"] for one in classify(texts, truncation=True)]
else:
    found = [labels[row.argmax()] for row in model.encode(texts)]
print(json.dumps(found))
"""


@dataclass(frozen=True, slots=True)
class Run:
    metrics: dict[str, float]
    seconds: float
    export: Path


def train(task: Task, fields: dict[str, Any], work: Path, name: str) -> Run:
    data = {"files": ["train.*"], "testFiles": ["test.*"]}
    spec = fields | {
        "pods": "Resident",
        "model": {"base": {"hub": MODEL}},
        "recipe": {"name": task.recipe, "labels": task.labels, "data": data, **fields["recipe"]},
        "evaluation": {"by": "Participants", "every": fields["rounds"]},
        "participants": [{"name": site, "data": {"claimName": site}} for site in SITES],
    }
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    manifest, out, export = (work / f"{name}{end}" for end in (".yaml", "", "-model"))
    manifest.write_text(yaml.safe_dump(kind | {"metadata": {"name": name}, "spec": spec}))
    claims = [f"--claim={site}={work / 'data' / site}" for site in SITES]
    before = count_seconds()
    call_fedtrain("run", manifest, "--out", out, "--jobs", len(SITES), *claims)
    seconds = count_seconds() - before
    call_fedtrain("export", out, export)
    return Run(yaml.safe_load((out / "status.yaml").read_text())["metrics"], seconds, export)


def predict(export: Path, task: Task) -> list[Any]:
    """What the export says about each test record."""
    (code,) = re.findall(r"```python\n(.*?)```", (export / "README.md").read_text(), re.S)
    ended = subprocess.run(
        [sys.executable, "-c", code + _PREDICT],
        cwd=export,
        input=json.dumps(task.list_texts()),
        stdout=subprocess.PIPE,
        text=True,
        check=True,
        timeout=1800,
    )
    found: list[Any] = json.loads(ended.stdout.splitlines()[-1])
    return found


def call_fedtrain(*words: object, capture: bool = False) -> str:
    """Run a command, and return its standard output if `capture`, or else let it print."""
    command = [sys.executable, "-m", "fedoperator.cli", *map(str, words)]
    output = subprocess.PIPE if capture else None
    ended = subprocess.run(command, stdout=output, encoding="utf-8", check=True, timeout=7200)
    return ended.stdout or ""


def count_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
