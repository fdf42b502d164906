"""The paper's 2NN and plain SGD in NumPy. The benchmark copies this file to `network.py`."""

import numpy as np
import task

type Model = dict[str, np.ndarray]


def build() -> Model:
    model = {}
    for layer, weights in enumerate(task.draw_weights()):
        model[f"w{layer}"] = weights
        model[f"b{layer}"] = np.zeros(weights.shape[1], np.float32)
    return model


def view_arrays(model: Model) -> dict[str, np.ndarray]:
    """Arrays that share the model's memory."""
    return model


def forward(model: Model, images: np.ndarray) -> list[np.ndarray]:
    """The input of each layer, and then the logits."""
    first = np.maximum(images @ model["w0"] + model["b0"], 0)
    second = np.maximum(first @ model["w1"] + model["b1"], 0)
    return [images, first, second, second @ model["w2"] + model["b2"]]


def train(model: Model, client: int, number: int) -> int:
    """Train for one epoch, and return the number of images."""
    images, labels = task.draw_batches(client, number)
    for batch, truth in zip(images, labels, strict=True):
        *inputs, logits = forward(model, batch)
        error = np.exp(logits - logits.max(axis=1, keepdims=True))
        error /= error.sum(axis=1, keepdims=True)
        error[np.arange(task.BATCH), truth] -= 1
        error *= task.LEARNING_RATE / task.BATCH
        for layer in (2, 1, 0):
            step = inputs[layer].T @ error
            model[f"b{layer}"] -= error.sum(axis=0)
            if layer:
                error = (error @ model[f"w{layer}"].T) * (inputs[layer] > 0)
            model[f"w{layer}"] -= step
    return labels.size


def evaluate(model: Model) -> dict[str, float]:
    images, labels = task.load("t10k", slice(None))
    right = forward(model, images)[-1].argmax(axis=1) == labels
    return {"accuracy": int(right.sum()) / len(labels)}
