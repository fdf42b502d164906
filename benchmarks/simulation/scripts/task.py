"""The IID row of the 2NN in Table 1 of McMahan and others (2017), with C=0.1, E=1 and B=10."""

from itertools import pairwise
from pathlib import Path

import numpy as np

CLIENTS = 100
INVITED = 10
BATCH = 10
LEARNING_RATE = 0.1
TARGET = 0.97
WIDTHS = (784, 200, 200, 10)


def load(kind: str, rows: slice) -> tuple[np.ndarray, np.ndarray]:
    """Images in [0, 1] and their labels, from the files that the benchmark has put beside this."""
    images = np.load(Path(__file__).with_name(f"{kind}-images.npy"), mmap_mode="r")
    labels = np.load(Path(__file__).with_name(f"{kind}-labels.npy"), mmap_mode="r")
    return images[rows] / np.float32(255), labels[rows].astype(np.int64)


def draw_batches(client: int, number: int) -> tuple[np.ndarray, np.ndarray]:
    """A client's epoch in round `number`: images (steps, BATCH, 784) and labels (steps, BATCH)."""
    images, labels = load("train", slice(client, None, CLIENTS))
    order = np.random.default_rng([number, client]).permutation(len(labels)).reshape(-1, BATCH)
    return images[order], labels[order]


def draw_weights() -> list[np.ndarray]:
    """Each layer's first weights (inputs, outputs), with Glorot's uniform initialization."""
    generator = np.random.default_rng(0)
    return [
        (generator.uniform(-1, 1, shape) * np.sqrt(6 / sum(shape))).astype(np.float32)
        for shape in pairwise(WIDTHS)
    ]
