"""Handwritten digits with a privacy budget: noise hides each patient in all that a hospital sends.

Run one process without a federation, and so without noise:

    python train.py

Run a federation of five hospitals on this machine:

    fedtrain run federation.yaml --out out

Run the same federation on a Kubernetes cluster (README.md says what it needs):

    kubectl apply -f federation.yaml && kubectl get federatedtraining private --watch

Each of scikit-learn's 1,797 images stands for a patient, and its digit for a diagnosis. PART (0 to
4) selects a sixth of the images; nobody trains on the last sixth. The environment variable DATA
names another file with all patients of a hospital.
"""

import importlib.util
import os
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import TensorDataset

from fedtrain import rounds


def read(file: str | Path) -> TensorDataset:
    """Read a file whose lines have the 64 pixels and the digit of an image. Scale each image to
    length 1.
    """
    table = torch.from_numpy(np.loadtxt(file, np.float32, delimiter=","))
    return TensorDataset(functional.normalize(table[:, :64]), table[:, 64].long())


# Read scikit-learn's file of digits without importing scikit-learn, which takes long.
package = importlib.util.find_spec("sklearn").submodule_search_locations[0]
digits = read(Path(package, "datasets", "data", "digits.csv.gz"))
held_out = digits[5::6]
part = int(os.environ.get("PART", "0"))
data = read(os.environ["DATA"]) if "DATA" in os.environ else TensorDataset(*digits[part::6])

# Every weight gets the same noise, so a small model learns more than a large one.
model = nn.Linear(64, 10, bias=False)
nn.init.zeros_(model.weight)


@torch.no_grad()
def evaluate(model: nn.Module) -> dict[str, float]:
    """Accuracy of a global model on the images that nobody trains on."""
    images, labels = held_out
    return {"accuracy": (model(images).argmax(1) == labels).float().mean().item()}


def loss(model: nn.Module, record: list[torch.Tensor]) -> torch.Tensor:
    """The loss of one image, which arrives as a batch of one."""
    image, label = record
    return functional.cross_entropy(model(image), label)


for rnd in rounds(model, evaluate=evaluate):
    optimizer = torch.optim.SGD(model.parameters(), lr=4)
    # patients=None says that no patient has two images.
    rnd.train_privately(model, optimizer, data, loss=loss, patients=None, batch=64)
    rnd.submit(samples=len(data))
