"""Train a model of handwritten digits at hospitals, each on its own machine.

README.md explains the steps. The environment variable PART selects a third of
scikit-learn's images. A real hospital reads its own files.
"""

import importlib.util
import os
from pathlib import Path

import numpy as np

from fedtrain import rounds

# Each round starts this script again at a site, so the script does not import scikit-learn, which
# takes seconds. The script reads scikit-learn's file of images.
package = importlib.util.find_spec("sklearn").submodule_search_locations[0]
table = np.loadtxt(Path(package, "datasets", "data", "digits.csv.gz"), np.float32, delimiter=",")
images, labels = table[:, :64] / 16, table[:, 64].astype(int)

held_out, mine = slice(0, 360), slice(360 + int(os.environ.get("PART", "0")), None, 3)
x, y = images[mine], np.eye(10, dtype=np.float32)[labels[mine]]
model = {"weight": np.zeros((64, 10), np.float32), "bias": np.zeros(10, np.float32)}


def predict(model, images):
    scores = images @ model["weight"] + model["bias"]
    scores = np.exp(scores - scores.max(axis=1, keepdims=True))
    return scores / scores.sum(axis=1, keepdims=True)


def evaluate(model):
    right = predict(model, images[held_out]).argmax(axis=1) == labels[held_out]
    return {"accuracy": float(right.mean())}


for rnd in rounds(model, evaluate=evaluate):  # the body runs once for each round of training
    for _ in range(rnd.parameters.get("steps", 20)):
        error = (predict(model, x) - y) / len(x)
        model["weight"] -= x.T @ error  # rounds() reads this array, so change it in place
        model["bias"] -= error.sum(axis=0)
    rnd.submit(samples=len(x))
