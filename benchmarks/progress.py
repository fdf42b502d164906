"""Measures what reporting progress adds to a training step.

    python -m benchmarks.progress

Each model trains on one core under the real launcher, whose port is polled as the operator does.
The cost is the processor time of `rnd.report`, which includes writing the record, plus all
that the launcher uses meanwhile.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import urllib3

from benchmarks import page
from fedoperator.controller.progress_polls import POLL_INTERVAL
from fedoperator.runtime.local_commands import free_port
from fedtrain import contract
from fedtrain.contract import ModelRef, ParticipantTask, Role

SECONDS = 20
WIDTHS = (64, 1024)

SCRIPT = """
import json, os, sys, time
from pathlib import Path
import torch
from torch import nn
from fedtrain import rounds

def read_launcher():
    tasks = Path(f"/proc/{os.getppid()}/task").iterdir()
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9

width, seconds = int(sys.argv[1]), float(sys.argv[2])
model = nn.Sequential(nn.Linear(width, width), nn.ReLU(), nn.Linear(width, 10))
optimizer = torch.optim.AdamW(model.parameters())
x, y, clock = torch.randn(32, width), torch.randint(10, (32,)), time.thread_time
for rnd in rounds(model):
    steps, stepping, reporting, launcher = 0, 0.0, 0.0, read_launcher()
    while stepping < seconds:
        began = clock()
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(x), y)
        loss.backward()
        optimizer.step()
        stepped, steps = clock(), steps + 1
        before = clock()
        rnd.report(steps, 10**9, loss=loss, records=32)
        reporting += clock() - before - (before - stepped)  # without the clock's own time
        stepping += stepped - began
    print(json.dumps([steps, stepping, reporting, read_launcher() - launcher]))
    rnd.submit(samples=32)
"""


def launch(folder: Path, task: ParticipantTask, width: int) -> tuple[str, int]:
    """Run a task to its end. Returns its output, and the last step that its port has shown."""
    port, step = free_port(), 0
    variables = {
        contract.TASK_ENV: contract.encode_task(task),
        contract.ROOT_ENV: str(folder),
        contract.MESSAGE_ENV: str(folder / "message"),
        contract.PROGRESS_ENV: str(port),
    }
    script = [sys.executable, "-c", SCRIPT, str(width), str(SECONDS)]
    command = [sys.executable, "-m", "fedtrain.launch", "--", *script]
    with subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE) as process:
        until = time.monotonic() + 30 * SECONDS
        while time.monotonic() < until:
            try:
                return process.communicate(timeout=POLL_INTERVAL)[0].decode(), step
            except subprocess.TimeoutExpired:
                # The port is closed while the launcher starts and ends.
                with contextlib.suppress(urllib3.exceptions.MaxRetryError):
                    answer = urllib3.request("GET", f"http://127.0.0.1:{port}/progress")
                    step = answer.json().get("step", step)
        process.terminate()
    raise TimeoutError(f"the task to {task.role} has not ended")


def measure(width: int) -> page.Row:
    first = contract.global_folder(0, 1)
    task = ParticipantTask(
        role=Role.INIT, training="t", uid="0123", round=0, participant="a", attempt=1, output=first
    )
    with tempfile.TemporaryDirectory() as name:
        launch(folder := Path(name), task, width)
        digest = json.loads((folder / "message").read_text())["result"]["digest"]
        model, output = ModelRef(path=first, digest=digest), contract.update_folder("a", 1, 1)
        task = replace(task, role=Role.TRAIN, round=1, output=output, model=model)
        said, shown = launch(folder, task, width)
    steps, stepping, reporting, launcher = json.loads(said.splitlines()[-1])
    cost = f"{(reporting + launcher) / stepping:.2%} ({1e6 * reporting / steps:.1f} µs a call; "
    cost += f"the port showed step {shown} of {steps})"
    return f"two layers of width {width}, {1000 * stepping / steps:.2f} ms a step", "1%", cost


if __name__ == "__main__":
    print(page.machine())
    print(page.compared("The cost of progress", [measure(width) for width in WIDTHS]))
