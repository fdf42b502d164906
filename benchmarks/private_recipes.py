"""Measures a LoRA step of the recipes with and without a privacy budget, in processor time.

Each contender runs the recipe's own script in a process of its own, and waits after every step, so
that the two take turns. `benchmarks.private` has the command.
"""

import contextlib
import csv
import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import huggingface_hub
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

from fedtrain import contract


@dataclass(frozen=True, slots=True)
class Case:
    recipe: str
    model: str
    batch: int
    steps: int


CASES = {
    "MiniLM": Case("TextClassification", "sentence-transformers/all-MiniLM-L6-v2", 64, 12),
    "SmolLM2": Case("SFT", "HuggingFaceTB/SmolLM2-135M-Instruct", 32, 3),
}


def serve(name: str, form: str, data: Path) -> None:
    """Train a round; after each step, print its seconds and its records, and wait for a line."""
    from fedtrain.privacy.steps import PrivateSteps
    from fedtrain.recipes.sft.recipe import SFT
    from fedtrain.recipes.text_classification.recipe import TextClassification
    from fedtrain.recipes.training.script import run_recipe

    case, is_private = CASES[name], form == "private"
    torch.set_num_threads(1)
    kind = SFT if case.recipe == "SFT" else TextClassification
    words = ["--lora", "--files=test.csv", "--one-record-per-patient"]
    if kind is TextClassification:
        with (data / "test.csv").open(newline="", encoding="utf-8") as file:
            labels = sorted({row["category"] for row in csv.DictReader(file)})
        words.append(f"--labels={json.dumps(labels)}")
    answers = os.fdopen(os.dup(1), "w")  # a private recipe discards the standard output at times
    draw, drawn, started = PrivateSteps.draw, case.batch, 0.0

    def count_drawn(steps: PrivateSteps) -> list[int]:
        nonlocal drawn
        drawn = len(records := draw(steps))
        return records

    def wait(*_: Any) -> None:
        nonlocal started
        print(time.process_time() - started, drawn, file=answers, flush=True)
        if not sys.stdin.readline():
            sys.exit()
        started = time.process_time()

    PrivateSteps.draw = count_drawn  # type: ignore[method-assign, assignment]
    register_optimizer_step_post_hook(wait)
    base = huggingface_hub.snapshot_download(case.model, allow_patterns=["*.json", "*.safetensors"])
    with tempfile.TemporaryDirectory() as root:
        os.environ.update({contract.ROOT_ENV: root, contract.SCRATCH_ENV: f"{root}/scratch"})
        os.environ.update({contract.BASE_ENV: base, contract.DATA_ENV: str(data)})

        def run(role: contract.Role, number: int, output: str, **more: Any) -> None:
            names = {"training": "speed", "uid": "speed", "participant": "north", "attempt": 1}
            task = contract.ParticipantTask(role=role, round=number, output=output, **names, **more)
            os.environ[contract.TASK_ENV] = contract.encode_task(task)
            run_recipe(kind, words)

        run(contract.Role.INIT, 0, "global/0/1")
        manifest = Path(root, "global/0/1", contract.MANIFEST_FILE).read_text()
        digest = contract.parse_result(contract.Role.INIT, manifest)["digest"]
        run(
            contract.Role.TRAIN,
            1,
            contract.update_folder("north", 1, 1),
            model=contract.ModelRef(path="global/0/1", digest=digest),
            budget={"epsilon": 3.0, "delta": 1e-5, "rounds": 1} if is_private else None,
            parameters={"steps": 1 + case.steps, "batchSize": case.batch, "maxLength": 64},
        )


def start(name: str, form: str, data: Path) -> "subprocess.Popen[str]":
    command = [sys.executable, "-m", "benchmarks.private_recipes", name, form, str(data)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def take_step(process: Any) -> tuple[float, int]:
    """The seconds and the records of the process's next step."""
    print(file=process.stdin, flush=True)
    seconds, records = process.stdout.readline().split()
    return float(seconds), int(records)


def compare(data: Path) -> None:
    """Print the records per second of both forms, and their ratio, for each case."""
    for name, case in CASES.items():
        with contextlib.ExitStack() as stack:
            pair = [stack.enter_context(start(name, form, data)) for form in ("plain", "private")]
            for process in pair:  # the first step includes the start, and is not timed
                process.stdout.readline()  # type: ignore[union-attr]
            turns = [[take_step(one) for one in pair] for _ in range(case.steps)]
        plain, private = (
            sum(records for _, records in steps) / sum(seconds for seconds, _ in steps)
            for steps in zip(*turns, strict=True)
        )
        rates = f"ordinary {plain:6.1f} records/s  private {private:6.1f} records/s"
        print(f"{name:8} {rates}  {private / plain:.2f}", flush=True)


if __name__ == "__main__":
    serve(sys.argv[1], sys.argv[2], Path(sys.argv[3]))
