"""A script whose participants each know mostly one part of 1,000 labels, and its true scores."""

from typing import Any

import numpy as np

PREDICTIONS = '''
import numpy as np


def predict(name, w):
    """The true labels of a participant's records, and the predictions of the model `w`."""
    random = np.random.default_rng(sum(name.encode()))
    true = random.integers(100, 400, 400 * len(name)) + random.integers(0, 500)
    guess = random.integers(0, 950, len(true))
    return true, np.where(random.random(len(true)) < (w + 1) / (w + 3), true, guess)
'''

SCRIPT = f"""{PREDICTIONS}
import os
from fedtrain import LabelCounts, rounds

name, labels = os.environ["NAME"], [f"code {{number}}" for number in range(1000)]
model = {{"w": np.zeros(1, np.float32)}}


def evaluate(model):
    true, predicted = predict(name, round(float(model["w"][0])))
    counts = LabelCounts.from_predictions(true, predicted, labels)
    return {{"counts": counts, "loss": len(name), "samples": len(true)}}


for rnd in rounds(model, evaluate=evaluate):
    model["w"] += len(name)
    rnd.submit(samples=1)
"""
"""A participant adds the length of its name, from the variable NAME, to the model in each round."""


def score_together(models: dict[str, int]) -> dict[str, float]:
    """scikit-learn's scores on all records, each predicted by its participant's model."""
    from sklearn import metrics

    script: dict[str, Any] = {}
    exec(PREDICTIONS, script)
    parts = [script["predict"](name, w) for name, w in models.items()]
    true, predicted = map(np.concatenate, zip(*parts, strict=True))
    macro = metrics.precision_recall_fscore_support(
        true, predicted, average="macro", zero_division=0
    )
    return {
        "accuracy": metrics.accuracy_score(true, predicted),
        "micro_f1": metrics.f1_score(true, predicted, average="micro"),
        **dict(zip(("precision", "recall", "macro_f1"), macro, strict=False)),
    }
