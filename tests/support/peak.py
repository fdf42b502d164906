"""A NumPy training of seven rounds whose second scores best. The weight `w` counts the rounds."""

from pathlib import Path

from safetensors.numpy import load_file

ROUNDS = 7
BEST_ROUND = 2
ACCURACY = (0.3, 0.7, 0.9, 0.8, 0.7, 0.6, 0.55, 0.5)
"""The score of each round's model, from round 0 on."""

SCRIPT = f"""\
import sys
import numpy as np
from fedtrain import rounds

def evaluate(model):
    if "--nan" in sys.argv and model["w"][0]:
        return dict(accuracy=float("nan"), samples=1000)
    return dict(accuracy={ACCURACY}[round(float(model["w"][0]))], samples=1000)

model = dict(w=np.zeros(1, np.float32))
for rnd in rounds(model, evaluate=evaluate):
    model["w"] += 1
    rnd.submit(samples=10)
"""

SPEC = {"rounds": ROUNDS, "evaluation": {}, "keep": {"metric": "accuracy"}, "result": "Best"}


def read_round(folder: Path) -> int:
    """The round of the model in a folder, judging by its weights."""
    return round(float(load_file(folder / "model.safetensors")["w"][0]))
