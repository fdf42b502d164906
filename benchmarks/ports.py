"""Trains the ports of docs/how-to/ports.md with one rank and with two.

    python -m benchmarks.ports banking77 WORK [--ports ddp accelerate lightning]

Banking77 (Casanueva et al. 2020, CC BY 4.0) is the folder `banking_data` of
github.com/PolyAI-LDN/task-specific-datasets. WORK keeps its embeddings, Lightning and the runs, so
an interrupted benchmark continues.
"""

import argparse
import csv
import json
import re
import statistics
import subprocess
import sys
from itertools import pairwise
from pathlib import Path
from typing import Any

import torch
import yaml

GUIDE = Path(__file__).parents[1] / "docs/how-to/ports.md"
PORTS = ("ddp", "accelerate", "lightning")
ENCODER = "sentence-transformers/all-MiniLM-L6-v2"
LIGHTNING = ("lightning==2.6.6", "lightning-utilities==0.15.3", "torchmetrics==1.9.0")

TIMER = """
import atexit, json, os, pathlib, time
from fedtrain.participant.script_checks.checks import ScriptChecks
from fedtrain.participant.script_checks.observer import Observer

marks, spent = [], 0.0

def time_method(kind, name):
    method = getattr(kind, name)
    def timed(*args, **options):
        global spent
        if name == "__init__":  # a round begins
            marks.append([spent, time.process_time(), time.monotonic()])
        started = time.process_time()
        result = method(*args, **options)
        spent += time.process_time() - started
        return result
    setattr(kind, name, timed)

for name in ("__init__", "check_round"):
    time_method(ScriptChecks, name)
for name in ("note_step", "note_advance", "note_pass"):
    time_method(Observer, name)

@atexit.register
def save():
    if marks and os.environ["RANK"] == "0":
        pathlib.Path("marks.json").write_text(json.dumps(marks))
"""
"""Put before a script, it records the CPU time of the script checks, and that of each round."""


def write_guide(folder: Path) -> None:
    """Write the guide's scripts and manifest to `folder`."""
    titled = re.compile(r'^```\w+ title="(\S+)"\n(.*?)^```$', re.M | re.S)
    for name, text in titled.findall(GUIDE.read_text()):
        (folder / name).write_text(text)


def install_lightning(folder: Path) -> None:
    """Install it beside the scripts. It takes torch and the rest from this environment."""
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-compile"]
    subprocess.run([*pip, f"--target={folder}", *LIGHTNING], check=True, timeout=600)


def deal_records(folder: Path, part: str, x: torch.Tensor, y: torch.Tensor) -> None:
    """Give south every fourth record of `part`, which is "train" or "test", and north the rest."""
    is_south = torch.arange(len(y)) % 4 == 0
    for name, chosen in (("north", ~is_south), ("south", is_south)):
        (folder / name).mkdir(exist_ok=True)
        torch.save((x[chosen], y[chosen]), folder / name / f"{part}.pt")


def embed_records(data: Path, folder: Path) -> None:
    from sentence_transformers import SentenceTransformer

    encoder = SentenceTransformer(ENCODER, device="cpu")
    for part in ("train", "test"):
        with (data / f"{part}.csv").open(encoding="utf-8", newline="") as file:
            rows = list(csv.DictReader(file))
        labels = sorted({row["category"] for row in rows})  # both parts have all of them
        x = torch.tensor(encoder.encode([row["text"] for row in rows]))
        y = torch.tensor([labels.index(row["category"]) for row in rows])
        deal_records(folder, part, x, y)


def train(out: Path, port: str, ranks: int, **changes: Any) -> dict[str, Any]:
    """Run the manifest beside `out` with `changes` to its spec, and return the final status."""
    manifest = yaml.safe_load((out.parent / "federation.yaml").read_text())
    manifest["spec"] |= changes
    trainer = manifest["spec"]["trainer"]
    trainer.update(command=["torchrun", f"with_{port}.py"], processesPerNode=ranks)
    file = out.with_suffix(".yaml")
    file.write_text(yaml.safe_dump(manifest))
    command = [sys.executable, "-m", "fedoperator.cli", "run", file.name, "--out", out.name]
    command += ["--claim", "north=north", "--claim", "south=south", "--give-up-after", "1s"]
    with out.with_suffix(".log").open("a") as log:
        subprocess.run(command, cwd=out.parent, stdout=log, stderr=log, check=True, timeout=900)
    return dict(yaml.safe_load((out / "status.yaml").read_text()))


def print_row(folder: Path, port: str) -> None:
    cells = [port]
    for ranks in (1, 2):
        scores = []
        for seed in range(3):
            status = train(folder / f"{port}-{ranks}-{seed}", port, ranks, seed=seed)
            scores.append(f"{status['metrics']['accuracy']:.3f}")
        cells.append(", ".join(scores))
    print(f"| {' | '.join(cells)} |", flush=True)


def print_cost_of_checks(folder: Path) -> None:
    (folder / "with_timer.py").write_text(TIMER + (folder / "with_ddp.py").read_text())
    north = {"name": "north", "data": {"claimName": "north"}}
    train(folder / "timer", "timer", 2, participants=[north], evaluation=None)
    marks = json.loads((folder / "marks.json").read_text())
    medians = []
    for clock in zip(*marks, strict=True):
        medians.append(1000 * statistics.median(end - start for start, end in pairwise(clock)))
    checks, cpu, elapsed = medians
    print(f"checks: {checks:.1f} of rank 0's {cpu:.0f} CPU ms, in a round of {elapsed:.0f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--ports", nargs="*", choices=PORTS, default=PORTS)
    options = parser.parse_args()
    folder = options.work
    folder.mkdir(parents=True, exist_ok=True)
    write_guide(folder)
    if not (folder / "south/test.pt").exists():
        embed_records(options.data, folder)
    if "lightning" in options.ports and not (folder / "lightning").exists():
        install_lightning(folder)
    print("| Port | One rank | Two ranks |\n|---|---|---|")
    for port in options.ports:
        print_row(folder, port)
    if "ddp" in options.ports:
        print_cost_of_checks(folder)


if __name__ == "__main__":
    main()
