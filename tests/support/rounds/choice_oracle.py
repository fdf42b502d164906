"""Says which round a training should choose and when it should stop, from the true scores.

It follows docs/reference/scores.md, and imports nothing from fedtrain. A score is a number, NaN,
or None for an evaluator that failed, and higher is always better. Its arithmetic is exact.
"""

import math
from dataclasses import dataclass
from fractions import Fraction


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
            if keep_finite(scores) and (
                best is None or self.compare(evaluations, number, best) > 0
            ):
                best, losses = number, 0
            else:
                losses += 1
        return best, losses

    def rank(self, evaluations: dict[int, dict], count: int) -> list[int]:
        """The `count` best rounds, each inserted before the first one that it beats."""
        kept = []
        for number in sorted(n for n in evaluations if keep_finite(evaluations[n])):
            beaten = [other for other in kept if self.compare(evaluations, number, other) > 0]
            kept.insert(kept.index(beaten[0]) if beaten else len(kept), number)
            del kept[count:]
        return kept

    def compare(self, evaluations: dict[int, dict], newer: int, older: int) -> float:
        """Positive if the newer round wins, negative if it is worse, and 0 if it loses a tie."""
        present = keep_finite(evaluations[newer])
        before = keep_finite(evaluations[older])
        if not present or any(is_nan(evaluations[newer].get(name)) for name in before):
            return -1
        if any(is_nan(evaluations[older].get(name)) for name in present):
            return 1
        if present.keys() == before.keys():
            return self.total(present) - self.total(before)
        new = fill_gaps(evaluations, newer)
        old = fill_gaps(evaluations, older)
        names = [n for n in new if n in old and (n in present or new[n] != old[n])]
        if not names:
            return 1
        lead = self.total({n: new[n] for n in names}) - self.total({n: old[n] for n in names})
        return lead or len(present.keys() - old.keys())

    def total(self, scores: dict[str, float]) -> float:
        if self.of == "Mean":
            weighted = sum(self.records[name] * Fraction(score) for name, score in scores.items())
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
        assumed = fill_gaps(evaluations, max(evaluations))
        return self.of == "Mean" and len(assumed) == len(scores) and self.total(assumed) >= target

    def find_stop(self, evaluations: dict[int, dict], target: float, patience: float) -> int | None:
        """The first round that meets the target or uses up the patience."""
        for number in sorted(evaluations):
            so_far = {n: scores for n, scores in evaluations.items() if n <= number}
            if self.meets(target, so_far) or self.choose(so_far)[1] >= patience:
                return number
        return None


def fill_gaps(evaluations: dict[int, dict], number: int) -> dict[str, float]:
    """The last score, up to this round, of each evaluator that the round has asked."""
    latest = {}
    for earlier in sorted(n for n in evaluations if n <= number):
        latest |= {name: s for name, s in evaluations[earlier].items() if s is not None}
    return keep_finite({name: latest.get(name) for name in evaluations[number]})


def is_nan(score: float | None) -> bool:
    return score is not None and math.isnan(score)


def keep_finite(scores: dict) -> dict[str, float]:
    return {name: s for name, s in scores.items() if s is not None and not math.isnan(s)}
