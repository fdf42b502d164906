"""Trains the tagger of `fedtrain init` at two members of unequal size, with two kinds of weights.

    python -m benchmarks.gain.tagger --data FOLDER --work FOLDER

The data is the NCBI disease corpus, as for `benchmarks.labeling.ncbi`. The small member has the
sentences about cancer, and the large member the others.
"""

import argparse
import random
import re
from pathlib import Path

from benchmarks.shared_noise.runs import read_status, run_training
from fedoperator.cli.commands.init.document import ENCODERS
from fedoperator.cli.commands.init.tuning import choose_tuning
from fedoperator.verdicts.gain import list_measured

SIZES = {"large": 640, "small": 64}
_CANCER = re.compile("cancer|tumou?r|carcinoma", re.IGNORECASE)
_RECIPE = "TokenClassification"


def write_data(source: Path, work: Path) -> None:
    for part in ("train", "test"):
        sentences = (source / f"{part}.tsv").read_text().strip().split("\n\n")
        random.Random(0).shuffle(sentences)
        for name, size in SIZES.items():
            own = [one for one in sentences if bool(_CANCER.search(one)) == (name == "small")]
            if part == "train":
                own = own[:size]
            (work / name).mkdir(parents=True, exist_ok=True)
            (work / name / f"{part}.conll").write_text("\n\n".join(own) + "\n")


def train(work: Path, weight: str | None) -> dict[str, float]:
    """Each member's F1 on its own test sentences, with this `weight.by` or the default."""
    spec = choose_tuning(_RECIPE, list(SIZES.values()), None)
    files = {"files": ["train.conll"], "testFiles": ["test.conll"]}
    spec["recipe"] |= {"name": _RECIPE, "labels": ["Disease"], "data": files}
    spec["evaluation"] |= {"by": "Participants", "baselines": ["Initial"]}
    spec |= {
        "pods": "Resident",
        "model": {"base": {"hub": ENCODERS[True]}},
        "weight": {"by": weight} if weight else {},
        "quorum": {"minimum": len(SIZES)},
        "participants": [{"name": name, "data": {"claimName": name}} for name in SIZES],
    }
    claims = [f"--claim={name}={work / name}" for name in SIZES]
    status = read_status(
        run_training(work, (weight or "default").lower(), spec, claims, timeout=3600)
    )
    measured = list_measured(status.baselines)
    return {name: round(one.together["micro_f1"], 3) for name, one in measured.items()}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--data", type=Path, required=True, help="has train.tsv and test.tsv")
    parser.add_argument("--work", type=Path, required=True, help="keeps the data and the runs")
    options = parser.parse_args()
    work = options.work.resolve()
    write_data(options.data, work)
    print({weight or "default": train(work, weight) for weight in ("Samples", None)})


if __name__ == "__main__":
    main()
