"""Says which round a training should choose and when it should stop, from the true scores.

It follows docs/reference/scores.md, and imports nothing from fedtrain. A score is a number, NaN,
or None for an evaluator that failed, and higher is always better.
"""

import math
from dataclasses import dataclass


@dataclass
class Oracle:
    of: str
    records: dict[str, int]

    def choose(self, evaluations: dict[int, dict]) -> tuple[int | None, int]:
        """The best round, and how many evaluations have lost to it since."""
        best, losses = None, 0
        for number, scores in sorted(evaluations.items()):
            if all(score is None for score in scores.values()):
                continue
            if keep_finite(scores) and (best is None or self.beats(scores, evaluations[best])):
                best, losses = number, 0
            else:
                losses += 1
        return best, losses

    def beats(self, newer: dict, older: dict) -> bool:
        if any(is_nan(newer.get(name)) for name in keep_finite(older)):
            return False
        if any(is_nan(older.get(name)) for name in keep_finite(newer)):
            return True
        both = keep_finite(newer).keys() & keep_finite(older).keys()
        if not both:
            return True
        return self.total({n: newer[n] for n in both}) > self.total({n: older[n] for n in both})

    def total(self, scores: dict[str, float]) -> float:
        if self.of == "Mean":
            weighted = sum(self.records[name] * score for name, score in scores.items())
            return weighted / sum(self.records[name] for name in scores)
        return min(scores.values()) if self.of == "Worst" else max(scores.values())

    def meets(self, target: float, evaluations: dict[int, dict]) -> bool:
        """Whether the last of the evaluations meets the target."""
        scores = evaluations[max(evaluations)]
        present = keep_finite(scores)
        if not present or self.total(present) < target:
            return False
        if self.of == "Best" or len(present) == len(scores):
            return True
        latest = {}
        for _, earlier in sorted(evaluations.items()):
            latest |= {name: score for name, score in earlier.items() if score is not None}
        assumed = keep_finite({name: latest.get(name) for name in scores})
        return self.of == "Mean" and len(assumed) == len(scores) and self.total(assumed) >= target

    def find_stop(self, evaluations: dict[int, dict], target: float, patience: float) -> int | None:
        """The first round that meets the target or uses up the patience."""
        for number in sorted(evaluations):
            so_far = {n: scores for n, scores in evaluations.items() if n <= number}
            if self.meets(target, so_far) or self.choose(so_far)[1] >= patience:
                return number
        return None


def is_nan(score: float | None) -> bool:
    return score is not None and math.isnan(score)


def keep_finite(scores: dict) -> dict[str, float]:
    return {name: s for name, s in scores.items() if s is not None and not math.isnan(s)}
