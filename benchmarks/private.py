"""Measures a private step in both of fedtrain's forms and in Opacus, in processor time.

    python -m benchmarks.private
    python -m benchmarks.private --released 216ec15e    # also `rnd.private` of that commit
    python -m benchmarks.private --recipes FOLDER       # instead, LoRA steps of the recipes

Each contender trains in a process of its own, and they take turns. FOLDER has test.csv of
Banking77; `benchmarks.labeling.first_run` says where it comes from.
"""

import argparse
import contextlib
import io
import os
import statistics
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from benchmarks import private_recipes
from fedtrain import contract, rounds

ROOT = Path(__file__).parents[1]
PEOPLE, BATCH, STEPS, TURNS = 2560, 64, 40, 7
MODELS: dict[str, Callable[[], nn.Module]] = {
    "linear": lambda: nn.Linear(64, 10, bias=False),  # as in example 06
    "small CNN": lambda: nn.Sequential(
        nn.Unflatten(1, (1, 8, 8)),
        *(nn.Conv2d(1, 32, 3), nn.ReLU(), nn.Conv2d(32, 64, 3), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Dropout(0.25), nn.Flatten(), nn.Linear(256, 128), nn.ReLU(), nn.Linear(128, 10)),
    ),
}
DATA = TensorDataset(torch.randn(PEOPLE, 64), torch.randint(10, (PEOPLE,)))


def compute_loss(model: nn.Module, record: Any) -> torch.Tensor:
    return nn.functional.cross_entropy(model(record[0]), record[1])


def run_loop(model: nn.Module, optimizer: Any, loader: Any) -> None:
    for record in loader:
        optimizer.zero_grad()
        compute_loss(model, record).backward()
        optimizer.step()


def time_opacus(model: nn.Module) -> float:
    """The seconds of one epoch, which has `STEPS` steps, including the call that wraps."""
    from opacus import PrivacyEngine

    warnings.simplefilter("ignore")  # about its generator, and the first layer's hook
    started = time.process_time()
    parts = PrivacyEngine(accountant="rdp").make_private(
        module=model,
        optimizer=torch.optim.SGD(model.parameters(), lr=0.01),
        data_loader=DataLoader(DATA, BATCH),
        noise_multiplier=1.0,
        max_grad_norm=1.0,
    )
    run_loop(*parts)
    return time.process_time() - started


def time_fedtrain(model: nn.Module, form: str) -> float:
    """The seconds of the steps of a training's second round, including all that the call does."""
    budget = {"epsilon": 3.0, "delta": 1e-5, "rounds": 2}
    given: dict[str, Any] = {"patients": None, "batch": BATCH, "steps": STEPS}
    with tempfile.TemporaryDirectory() as root, contextlib.redirect_stderr(io.StringIO()):
        os.environ.update({contract.ROOT_ENV: root, contract.SCRATCH_ENV: f"{root}/scratch"})

        def begin(role: contract.Role, number: int, output: str, **more: Any) -> Any:
            names = {"training": "speed", "uid": "speed", "participant": "north", "attempt": 1}
            task = contract.ParticipantTask(role=role, round=number, output=output, **names, **more)
            os.environ[contract.TASK_ENV] = contract.encode_task(task)
            return rounds(model)

        list(begin(contract.Role.INIT, 0, "global/0/1"))
        manifest = Path(root, "global/0/1", contract.MANIFEST_FILE).read_text()
        digest = contract.parse_result(contract.Role.INIT, manifest)["digest"]
        first = contract.ModelRef(path="global/0/1", digest=digest)
        for number in (1, 2):  # the first round also calibrates the noise
            output = contract.update_folder("north", number, 1)
            for rnd in begin(contract.Role.TRAIN, number, output, model=first, budget=budget):
                optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
                started = time.process_time()
                if form == "train_privately":
                    rnd.train_privately(model, optimizer, DATA, loss=compute_loss, **given)
                else:
                    run_loop(*rnd.private(model, optimizer, DATA, **given))
                seconds = time.process_time() - started
                rnd.submit(samples=PEOPLE)
    return seconds


def serve(form: str) -> None:
    """Time a round for each model's name on the standard input."""
    torch.set_num_threads(1)
    for line in sys.stdin:
        model = MODELS[line.strip()]()
        print(time_opacus(model) if form == "opacus" else time_fedtrain(model, form), flush=True)


def start(form: str, source: Path) -> "subprocess.Popen[str]":
    command = [sys.executable, "-m", "benchmarks.private", "--serve", form]
    environment = os.environ | {"PYTHONPATH": f"{source / 'trainer'}:{ROOT}"}
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment)


def ask(process: Any, model: str) -> float:
    print(model, file=process.stdin, flush=True)
    return 1000 * float(process.stdout.readline()) / STEPS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--released", metavar="COMMIT", help="also measure this commit")
    parser.add_argument("--recipes", type=Path, metavar="FOLDER", help="measure the recipes")
    parser.add_argument("--serve", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.serve:
        serve(args.serve)
        return
    if args.recipes:
        private_recipes.compare(args.recipes)
        return
    with contextlib.ExitStack() as stack:
        forms = {"Opacus": ("opacus", ROOT)}
        forms |= {f"rnd.{form}": (form, ROOT) for form in ("train_privately", "private")}
        if args.released:
            old = stack.enter_context(tempfile.TemporaryDirectory())
            files = subprocess.check_output(["git", "archive", args.released, "trainer"], cwd=ROOT)
            subprocess.run(["tar", "-xC", old], input=files, check=True)
            forms[f"rnd.private of {args.released}"] = ("private", Path(old))
        running = {name: stack.enter_context(start(*how)) for name, how in forms.items()}
        for model in MODELS:
            turns = [[ask(one, model) for one in running.values()] for _ in range(TURNS)]
            medians = [statistics.median(times) for times in zip(*turns, strict=True)]
            for name, median in zip(running, medians, strict=True):
                print(f"{model:10} {name:26} {median:7.2f} ms a step  {median / medians[0]:6.2f}")


if __name__ == "__main__":
    main()
