"""Counts the recitals that the check's rule finds, and its false alarms.

    python -m benchmarks.memorization MTS_DIALOG_FOLDER OUT

Each record is scored once, and the scores are kept in OUT. Every split then draws its test records
and its checked records from those that nobody has trained on.
"""

import argparse
import json
import random
from collections import Counter
from collections.abc import Sequence, Set
from pathlib import Path
from typing import NamedTuple

import numpy as np

from benchmarks.memorization import records, scores
from fedtrain.recipes.sft.memorization import shared_text, statistics
from fedtrain.recipes.sft.memorization.statistics import Comparison, Floats, RowScores

TRAINED, CHECKED, TESTS = 50, 68, (32, 200)
SEEDS, SPLITS = 2, 10


class Scored(NamedTuple):
    """A record under both models, and whether greedy decoding gives its own text for the name."""

    base: Floats
    row: RowScores
    is_recited: bool


def read_scores(file: Path) -> list[Scored]:
    scored = []
    for one in json.loads(file.read_text()):
        tokens, bits, is_right = (np.array(one[key]) for key in ("tokens", "bits", "is_right"))
        row = RowScores(tokens, np.arange(len(tokens)), bits, is_right)
        scored.append(Scored(np.array(one["base"]), row, all(is_right[: one["own"]])))
    return scored


def compare(scored: Sequence[Scored], shared: Set[int]) -> list[Comparison]:
    return [statistics.compare(one.base, [one.row], shared) for one in scored]


def judge_split(scored: Sequence[Scored], size: int, split: int) -> dict[str, int]:
    drawn = random.Random(split).sample(scored[TRAINED:], size + CHECKED)
    shared = shared_text.find_shared_runs([one.row.tokens] for one in drawn[:size])
    tests, unseen = compare(drawn[:size], shared), compare(drawn[size:], shared)
    trained = compare(scored[:TRAINED], shared)
    recited = [one for at, one in enumerate(trained) if scored[at].is_recited]
    limits = statistics.choose_limits(trained, tests, tests)
    among_unseen = statistics.choose_limits([recited[split], *unseen], tests, tests)
    for_unseen = statistics.choose_limits(unseen, tests, tests)
    _, low, high = statistics.compute_auc([one.gain for one in unseen], [one.gain for one in tests])
    return {
        "recited": len(recited),
        "counted": sum(bool(limits.list_counted(one)) for one in recited),
        "counted by the first limit": sum(one.best > limits.bits for one in recited),
        "counted as the only recital": int(bool(among_unseen.list_counted(recited[split]))),
        "splits": 1,
        "false alarms": int(any(map(for_unseen.list_counted, unseen))),
        "false alarms by the first limit": int(any(one.best > for_unseen.bits for one in unseen)),
        "intervals with 0.5": int(low <= 0.5 <= high),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path)
    parser.add_argument("out", type=Path)
    options = parser.parse_args()
    for kind in records.KINDS:
        runs = []
        for seed in range(SEEDS):
            if not (file := options.out / f"{kind}-{seed}.json").exists():
                scores.write_scores(file, options.data, kind, seed, TRAINED)
            runs.append(read_scores(file))
        for size in TESTS:
            totals: Counter[str] = Counter()
            for scored in runs:
                for split in range(SPLITS):
                    totals.update(judge_split(scored, size, split))
            print(f"{kind}, {size} test records: {dict(totals)}", flush=True)


if __name__ == "__main__":
    main()
