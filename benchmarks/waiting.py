"""Compares the waiting for the slowest that `fedtrain plan` expects with that of a real training.

    python -m benchmarks.waiting

It first prices the README's manifest with 50,000 and 10,000 records, before and after the advice.
Then two participants with records in that ratio train a tiny Llama under `fedtrain run`. Each
requests a GPU and computes on one CPU core. It exits with 1 if the advice saves less than 30%, or
if the shares of waiting are more than ten points apart.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml

from benchmarks.gpu_memory.rows import LLAMA_8B
from benchmarks.large_round import write_base, write_manifest
from fedoperator.runtime import processes

ROOT = Path(__file__).resolve().parents[1]
LEAST_SAVING, LARGEST_GAP = 0.3, 0.1
ROUNDS, WORDS = 8, 100
_PATIENCE = 1800


def run_fedtrain(work: Path, *words: str) -> str:
    paths = os.pathsep.join(str(ROOT / name) for name in ("operator", "trainer"))
    env = os.environ | {"PYTHONPATH": paths, "CUDA_VISIBLE_DEVICES": "", "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-m", "fedoperator.cli", *words]
    done = subprocess.run(
        command, cwd=work, env=env, capture_output=True, text=True, timeout=_PATIENCE, check=False
    )
    if done.returncode:
        raise RuntimeError(f"fedtrain {words[0]} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def plan_bill(work: Path, spec: dict[str, Any], records: dict[str, int], *options: str) -> Any:
    write_manifest(work / "federation.yaml", spec)
    options += tuple(f"--records={name}={count}" for name, count in records.items())
    return json.loads(run_fedtrain(work, "plan", "federation.yaml", "-ojson", *options))["bill"]


def price_advice(work: Path) -> float:
    """The share of GPU hours that is saved once the advice is written into the manifest."""
    manifest = (ROOT / "README.md").read_text().split("```yaml\n")[1].split("```")[0]
    spec, records = yaml.safe_load(manifest)["spec"], {"north": 50_000, "south": 10_000}
    (work / "config.json").write_text(json.dumps(LLAMA_8B))
    options = ("--model=config.json", "--record-tokens=400", "--tokens-per-second=40k")
    bill = plan_bill(work, spec, records, *options)
    gpus = bill["balanced"]["gpus"]
    for one in spec["participants"]:
        one["trainer"] = {"resources": {"limits": {"nvidia.com/gpu": gpus[one["name"]]}}}
    before: float = bill["cost"]["gpu_hours"]
    after: float = plan_bill(work, spec, records, *options)["cost"]["gpu_hours"]
    saved = 1 - after / before
    print(f"README: {before:.2f} GPU hours, and {after:.2f} with {gpus}: {saved:.1%} saved")
    return saved


def compare_waiting(work: Path, fewer: int) -> float:
    """The gap between the expected and the measured share."""
    write_base(work, layers=2, width=128)
    records = {"north": 5 * fewer, "south": fewer}
    for name, count in records.items():
        (work / name).mkdir()
        texts = (" ".join(f"w{3 + n * at % 29}" for at in range(WORDS)) for n in range(count))
        lines = (json.dumps({"text": text}) + "\n" for text in texts)
        (work / name / "train.jsonl").write_text("".join(lines))
    spec = {
        "rounds": ROUNDS,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": {"name": "SFT", "data": {"files": ["train.jsonl"]}},
        "adapters": {"rank": 16},
        "trainer": {"resources": {"limits": {"nvidia.com/gpu": 1}}},
        "participants": [{"name": name, "data": {"claimName": name}} for name in records],
        "quorum": {"minimum": 2},
    }
    claims = [f"--claim={name}={name}" for name in ("base", *records)]
    # The share does not depend on the speed, so the plan needs nothing from the run.
    expected = plan_bill(work, spec, records, claims[0], "--tokens-per-second=5k")["waiting"]
    try:
        run_fedtrain(work, "run", "federation.yaml", "--out=out", *claims)
    finally:
        processes.kill(str(work / "out/children"))
    print(run_fedtrain(work, "describe", "./out"))
    measured = json.loads(run_fedtrain(work, "describe", "./out", "-ojson"))["waiting"]
    print(f"waiting: {expected['share']:.1%} expected, {measured['share']:.1%} measured")
    return float(abs(expected["share"] - measured["share"]))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.waiting", description=__doc__)
    parser.add_argument("--records", type=int, default=48, help="of the smaller participant")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        work = Path(name).resolve()
        saved, gap = price_advice(work), compare_waiting(work, args.records)
    if saved < LEAST_SAVING or gap > LARGEST_GAP:
        sys.exit(f"the advice saves {saved:.1%}, and the shares are {100 * gap:.1f} points apart")


if __name__ == "__main__":
    main()
