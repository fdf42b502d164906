"""Compares models on the same test records, as they are and weighted by a hospital's own mix."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np


class Answer(NamedTuple):
    label: str
    prediction: str


def weigh_by_mix(answers: Sequence[Answer], mix: Sequence[str]) -> np.ndarray:
    """A weight for each answer, which gives each label the share that it has in `mix`."""
    wanted, tested = Counter(mix), Counter(answer.label for answer in answers)
    assert wanted.keys() <= tested.keys(), "a label has no test record"
    return np.array([wanted[one.label] / len(mix) / tested[one.label] for one in answers])


def mark(answers: Sequence[Answer]) -> np.ndarray:
    return np.array([one.label == one.prediction for one in answers], dtype=float)


def estimate_lead(differences: np.ndarray, weights: np.ndarray) -> tuple[float, float]:
    """The 95% interval of a weighted mean, by the normal approximation."""
    lead = float(weights @ differences)
    margin = 1.96 * float(np.linalg.norm(weights * (differences - lead)))
    return lead - margin, lead + margin


def format_table(
    models: Mapping[str, Sequence[Answer]], alone: Sequence[Answer], own_labels: Sequence[str]
) -> str:
    """Each model's accuracy, and the interval of its lead over the model `alone`, in points."""
    common = np.full(len(alone), 1 / len(alone))
    own = weigh_by_mix(alone, own_labels)
    rows = ["| Model | Common records | Lead | Own mix | Lead |", "|---|---|---|---|---|"]
    for title, answers in models.items():
        cells = [title]
        for weights in (common, own):
            low, high = estimate_lead(mark(answers) - mark(alone), weights)
            cells += [f"{weights @ mark(answers):.3f}", f"{100 * low:+.0f} to {100 * high:+.0f}"]
        rows.append(f"| {' | '.join(cells)} |")
    rows.append(f"| Alone | {common @ mark(alone):.3f} | | {own @ mark(alone):.3f} | |")
    return "\n".join(rows)
