"""A private script with one slow step, and ways to stop it during that step."""

import contextlib
import os
import signal
from collections.abc import Iterable
from pathlib import Path

from benchmarks.harness.coordinator import until

STEPS = 12

SCRIPT = f"""
import os, time
from pathlib import Path

import torch
from fedtrain import rounds

model, x = torch.nn.Linear(4, 1), torch.ones(400, 4)
data = torch.utils.data.DataLoader(x, num_workers=int(os.environ.get("WORKERS", "0")))


def pause(place):
    if place == os.environ.get("PLACE", "step 3") and not Path("slow").exists():
        Path("slow").touch()
        time.sleep(float(os.environ.get("PAUSE", "12")))


def count_step(*_):
    if os.environ.get("RANK", "0") == "0":
        with open("steps", "a") as file:
            file.write("x")
        pause(f"step {{os.path.getsize('steps')}}")


def loss(model, record):
    return model(record).mean()


for rnd in rounds(model):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    optimizer.register_step_post_hook(count_step)
    rnd.train_privately(model, optimizer, data, loss=loss, patients=None, batch=20, steps={STEPS})
    pause("submit")
    rnd.submit(samples=len(x))
"""


def wait_for_pause(scripts: Path) -> None:
    until((scripts / "slow").exists, 120)


def count_steps(scripts: Path) -> int:
    """The steps that all processes of the script have taken so far."""
    return (scripts / "steps").stat().st_size


def terminate(pids: Iterable[int]) -> None:
    """Signal each process, as a scheduler does when it cancels a job."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
