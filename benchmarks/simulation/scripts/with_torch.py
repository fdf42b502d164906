"""The paper's 2NN and plain SGD in torch. The benchmark copies this file to `network.py`."""

import numpy as np
import task
import torch
from torch import nn
from torch.nn import functional


def build() -> nn.Module:
    layers = []
    for weights in task.draw_weights():
        linear = nn.Linear(*weights.shape)
        bias = torch.zeros(linear.out_features)
        linear.load_state_dict({"weight": torch.from_numpy(weights.T), "bias": bias})
        layers += [linear, nn.ReLU()]
    return nn.Sequential(*layers[:-1])


def view_arrays(model: nn.Module) -> dict[str, np.ndarray]:
    """Arrays that share the model's memory."""
    return {name: tensor.numpy() for name, tensor in model.state_dict().items()}


def train(model: nn.Module, client: int, number: int) -> int:
    """Train for one epoch, and return the number of images."""
    images, labels = map(torch.from_numpy, task.draw_batches(client, number))
    optimizer = torch.optim.SGD(model.parameters(), lr=task.LEARNING_RATE)
    for batch, truth in zip(images, labels, strict=True):
        optimizer.zero_grad()
        functional.cross_entropy(model(batch), truth).backward()
        optimizer.step()
    return labels.numel()


@torch.no_grad()
def evaluate(model: nn.Module) -> dict[str, float]:
    images, labels = map(torch.from_numpy, task.load("t10k", slice(None)))
    right = model(images).argmax(dim=1) == labels
    return {"accuracy": int(right.sum()) / len(labels)}
