"""A participant's script that fits a linear model in numpy, and reports each of its STEPS.

Each step also rests for a tenth of a second, so that many such pods fit on a small machine. SILENT
turns the reports off, and HANG_AT names a step after which the script hangs.
"""

import os
import time

import numpy as np

from fedtrain import rounds

FEATURES, BATCH = 256, 64
steps, hang_at = int(os.environ["STEPS"]), int(os.environ.get("HANG_AT", "0"))
truth = np.random.default_rng(0).standard_normal(FEATURES)
model = {"w": np.zeros(FEATURES, np.float32)}


def measure(model, generator):
    x = generator.standard_normal((BATCH, FEATURES))
    return x, x @ model["w"] - x @ truth


def evaluate(model):
    _, error = measure(model, np.random.default_rng(1))
    return {"loss": float(np.mean(error**2)), "samples": BATCH}


for rnd in rounds(model, evaluate=evaluate):
    generator = np.random.default_rng(rnd.seed)
    for step in range(1, steps + 1):
        x, error = measure(model, generator)
        model["w"] -= (0.002 * x.T @ error / BATCH).astype(np.float32)
        time.sleep(0.1)
        if "SILENT" not in os.environ:
            rnd.report(step, steps, loss=float(np.mean(error**2)), records=BATCH)
        if step == hang_at:
            time.sleep(86400)
    rnd.submit(samples=steps * BATCH)
