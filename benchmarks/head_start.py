"""What `recipe.headStart` gains: the share of time in steps, and the loss after the same time.

    python -m benchmarks.head_start share
    python -m benchmarks.head_start loss --data FOLDER

Two participants train all weights with DiLoCo under `fedtrain run`, and each aggregation is delayed
by a fifth of the duration. `share` trains a small random Llama, and exits with 1 below 95%.

`loss` trains SmolLM2-135M-Instruct on the beginnings of MTS-Dialog's conversations between doctors
and patients (Ben Abacha, Yim, Fan and Lin, 2023, CC BY 4.0). --data is the folder Main-Dataset of
github.com/abachaa/MTS-Dialog. The run with a head start gets the time that the other one took.
"""

import argparse
import csv
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
import transformers
from safetensors.torch import load_file

from benchmarks.large_round import write_base, write_manifest
from fedoperator.runtime import processes

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
TRAINING_FILE, HELD_OUT_FILE = "MTS-Dialog-TrainingSet.csv", "MTS-Dialog-ValidationSet.csv"
NAMES = ("north", "south")
WORDS = 48
"""A conversation is cut after this many words, so that a step on one core takes a few seconds."""
GOAL = 0.95
_PATIENCE = 3600


@dataclass(frozen=True, slots=True)
class Run:
    """The folder of a training, in which `head_start_hooks` has noted the calls."""

    folder: Path

    def list_calls(self, method: str, *names: str) -> list[tuple[float, float]]:
        """When each call of these participants began and ended."""
        lines = (self.folder / "notes").read_text().split("\n")[:-1]  # the last may be unfinished
        notes = map(json.loads, lines)
        return sorted((one[2], one[3]) for one in notes if one[1] == method and one[0] in names)

    @property
    def began(self) -> float:
        """When the first step began; infinite before."""
        steps = self.list_calls("_take_step", *NAMES)
        return steps[0][0] if steps else math.inf

    def measure_share(self, name: str) -> float:
        """A participant's share of time in steps, from the end of round 1's last one to its end."""
        submissions = [began for began, _ in self.list_calls("submit", name)]
        start, end = submissions[0], submissions[-1]
        steps = [one for one in self.list_calls("_take_step", name) if start <= one[0] < end]
        return sum(ended - began for began, ended in steps) / (end - start)

    def list_models(self) -> dict[int, tuple[Path, float]]:
        """The global models that are left, by round, each with its seconds since the first step."""
        began, found = self.began, {}
        for manifest in self.folder.glob("out/exchange/*/global/[0-9]*/[0-9]*/manifest.json"):
            found[int(manifest.parents[1].name)] = manifest.parent, manifest.stat().st_mtime - began
        return found


def train(folder: Path, spec: dict[str, Any], delay: float, seconds: float = math.inf) -> Run:
    """Run a training on the claims beside `folder`, until `seconds` after its first step."""
    (folder / "hooks").mkdir(parents=True)
    shutil.copy(Path(__file__).with_name("head_start_hooks.py"), folder / "hooks/sitecustomize.py")
    (folder / "notes").touch()
    write_manifest(folder / "federation.yaml", spec)
    claims = ["base"] if "claimName" in spec["model"]["base"] else []
    command = [sys.executable, "-m", "fedoperator.cli", "run", "federation.yaml", "--out=out"]
    command += [f"--claim={name}={folder.parent / name}" for name in (*claims, *NAMES)]
    root = Path(__file__).parents[1]
    paths = os.pathsep.join(map(str, (root / "operator", root / "trainer", folder / "hooks")))
    env = {"PYTHONPATH": paths, "BENCH_DELAY": str(delay), "BENCH_NOTES": str(folder / "notes")}
    env["OMP_NUM_THREADS"] = "1"  # the same work in a second, however many cores there are
    run, deadline = Run(folder), time.monotonic() + _PATIENCE
    with (folder / "log").open("w") as log:
        process = subprocess.Popen(
            command, cwd=folder, env=os.environ | env, stdout=log, stderr=log
        )
    try:
        while process.poll() is None and time.monotonic() < deadline:
            time.sleep(1)
            if seconds < math.inf and time.time() > run.began + seconds:
                return run
        if process.poll() != 0:
            raise RuntimeError(f"the training did not succeed:\n{(folder / 'log').read_text()}")
        return run
    finally:
        process.kill()
        process.wait()
        processes.kill(str(folder / "out/children"))


def describe_training(
    base: dict[str, str], rounds: int, seconds: int, batch_size: int, *, head_start: bool
) -> dict[str, Any]:
    recipe = {"name": "SFT", "data": {"files": ["train.jsonl"]}, "batchSize": batch_size}
    return {
        "rounds": rounds,
        "pods": "Resident",
        "optimizerState": "Keep",
        "model": {"base": base},
        "recipe": recipe | {"duration": f"{seconds}s", "headStart": head_start},
        "strategy": {"name": "DiLoCo"},
        "weight": {"by": "Tokens"},
        "quorum": {"minimum": len(NAMES)},
        "keep": {"last": 6},
        "participants": [{"name": name, "data": {"claimName": name}} for name in NAMES],
    }


def deal_texts(work: Path, texts: list[str]) -> None:
    for index, name in enumerate(NAMES):
        (work / name).mkdir()
        lines = (json.dumps({"text": text}) + "\n" for text in texts[index :: len(NAMES)])
        (work / name / "train.jsonl").write_text("".join(lines))


def describe_shares(run: Run) -> str:
    return ", ".join(f"{name} {run.measure_share(name):.1%}" for name in NAMES)


def compare_shares(work: Path, rounds: int, seconds: int) -> bool:
    """Print the shares of both trainings, and return whether the head start reaches the goal."""
    print(f"{write_base(work, layers=2, width=128):,} weights, {rounds} rounds of {seconds} s")
    deal_texts(work, [" ".join(f"w{3 + n * at % 29}" for at in range(100)) for n in range(200)])
    for head_start in (False, True):
        spec = describe_training({"claimName": "base"}, rounds, seconds, 16, head_start=head_start)
        run = train(work / str(head_start), spec, seconds / 5)
        print(f"headStart {head_start}: time in steps {describe_shares(run)}", flush=True)
    return all(run.measure_share(name) >= GOAL for name in NAMES)


def read_texts(file: Path) -> list[str]:
    with file.open(newline="", encoding="utf-8") as lines:
        return [" ".join(row["dialogue"].split()[:WORDS]) for row in csv.DictReader(lines)]


@torch.no_grad()
def measure_loss(base: str, folder: Path | None, texts: list[str]) -> float:
    """The mean loss for each token of the global model in `folder`, or else of the base model."""
    model: Any = transformers.AutoModelForCausalLM.from_pretrained(base, dtype=torch.float32)
    if folder is not None:
        weights = load_file(folder / "model.safetensors")
        for name, weight in model.named_parameters():
            weight.copy_(weights[name])
    tokenizer: Any = transformers.AutoTokenizer.from_pretrained(base)
    total, count = 0.0, 0
    for text in texts:
        ids = tokenizer(text, return_tensors="pt")["input_ids"]
        total += float(model(ids, labels=ids).loss) * (ids.numel() - 1)
        count += ids.numel() - 1
    return total / count


def compare_losses(work: Path, data: Path, model: Path | None, rounds: int, seconds: int) -> None:
    deal_texts(work, read_texts(data / TRAINING_FILE))
    held_out, base = read_texts(data / HELD_OUT_FILE), {"hub": MODEL}
    if model is not None:
        shutil.copytree(model, work / "base")
        base = {"claimName": "base"}
    spec = describe_training(base, rounds, seconds, 2, head_start=False)
    plain = train(work / "plain", spec, seconds / 5)
    limit = plain.list_models()[rounds][1]
    spec = describe_training(base, 10 * rounds, seconds, 2, head_start=True)
    ahead = train(work / "ahead", spec, seconds / 5, limit)
    last = max(number for number, (_, at) in ahead.list_models().items() if at <= limit)
    torch.set_num_threads(os.cpu_count() or 1)
    print(f"{len(held_out)} held-out texts, rounds of {seconds} s")
    print(f"before training: loss {measure_loss(str(model or MODEL), None, held_out):.4f}")
    # The same number of rounds shows what the late steps cost, apart from the time that they gain.
    for run, numbers in ((plain, {rounds}), (ahead, {rounds, last})):
        print(f"headStart {run is ahead}: time in steps {describe_shares(run)}")
        models = run.list_models()
        for number in sorted(numbers & models.keys()):
            folder, at = models[number]
            ends = [run.list_calls("submit", name)[number - 1][0] for name in NAMES]
            steps = [run.list_calls("_take_step", name) for name in NAMES]
            count = sum(one[0] < end for own, end in zip(steps, ends, strict=True) for one in own)
            loss = measure_loss(str(model or MODEL), folder, held_out)
            print(f"  round {number} after {at:.0f} s, {count} steps: loss {loss:.4f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.head_start", description=__doc__)
    add = parser.add_argument
    add("figure", choices=("share", "loss"))
    add("--data", type=Path, metavar="FOLDER", help=f"for loss; it has {TRAINING_FILE}")
    add("--model", type=Path, metavar="FOLDER", help=f"for loss, instead of {MODEL}")
    add("--rounds", type=int, help="without a head start (default: 6 for share, 8 for loss)")
    add("--seconds", type=int, help="the duration (default: 12 for share, 30 for loss)")
    args = parser.parse_args()
    if args.figure == "loss" and not (args.data and (args.data / TRAINING_FILE).exists()):
        parser.error(f"--data: name the folder that has {TRAINING_FILE}")
    if args.rounds is not None and args.rounds < 2:
        parser.error("--rounds: use 2 or more, because an exchange comes between two rounds")
    transformers.logging.disable_progress_bar()  # type: ignore[no-untyped-call]
    with tempfile.TemporaryDirectory() as name:
        work = Path(name).resolve()
        if args.figure == "loss":
            compare_losses(work, args.data, args.model, args.rounds or 8, args.seconds or 30)
        elif not compare_shares(work, args.rounds or 6, args.seconds or 12):
            sys.exit(f"with a head start, less than {GOAL:.0%} of the time went into steps")


if __name__ == "__main__":
    main()
