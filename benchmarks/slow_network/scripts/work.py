"""The model and a site's work in a round, the same in all systems: it adds dense noise.

`python work.py FILE` saves the initial model. This module imports nothing from the project, because
Flower and FLARE have their own environment.
"""

import functools
import os
import sys
import time
from pathlib import Path

import torch

FOLDER = Path(os.environ["BENCH_FOLDER"])
WEIGHTS = int(os.environ["BENCH_WEIGHTS"])
COLUMNS, ROWS = 1000, 4000
"""The largest tensor has 4 million weights, like a matrix of a transformer of this size."""

OFFSETS = 100_000


class Model(torch.nn.ParameterList):
    """WEIGHTS normally distributed weights in fp32, which no lossless compression shrinks much."""

    def __init__(self):
        rows = WEIGHTS // COLUMNS
        shapes = [(min(ROWS, rows - first), COLUMNS) for first in range(0, rows, ROWS)]
        super().__init__(torch.zeros(shape) for shape in shapes)
        add_noise(self.state_dict(), 0.02, seed=0)


@functools.cache
def draw_noise():
    size = min(WEIGHTS, ROWS * COLUMNS) + OFFSETS
    return torch.randn(size, generator=torch.Generator().manual_seed(0))


def add_noise(tensors, deviation, seed):
    """Add a different stretch of one random sequence to each tensor; drawing new values for all
    weights would take much longer than adding them."""
    generator = torch.Generator().manual_seed(seed)
    for tensor in tensors.values():
        offset = int(torch.randint(OFFSETS, (), generator=generator))
        tensor.view(-1).add_(draw_noise()[offset : offset + tensor.numel()], alpha=deviation)


def train(tensors, number):
    """Do round `number` in place. Writes down when, and a fingerprint of the model it got."""
    site, began = int(os.environ["BENCH_SITE"]), time.time()
    fingerprint = sum(tensors[name][0].double().sum().item() for name in sorted(tensors))
    add_noise(tensors, 0.002, seed=1000 * number + site)
    with open(FOLDER / f"stamps-{site}.txt", "a") as file:
        file.write(f"{number} {began} {time.time()} {fingerprint}\n")


if __name__ == "__main__":
    from safetensors.torch import save_file

    save_file(Model().state_dict(), sys.argv[1])
