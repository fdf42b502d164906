"""Show how the model answered before and after the training in a folder of `fedtrain run --out`.

    python compare.py runs/lora

Each evaluation leaves its first 20 answers in the participant's scratch folder, so this loads no
model.
"""

import argparse
import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

SHOWN = 6
_WIDTH = 34


@dataclass(frozen=True)
class Sample:
    question: str
    expected: str
    answer: str


def read_samples(out: Path, model: str) -> list[Sample]:
    """The answers of `initial` or `together` at all participants."""
    samples = []
    for file in sorted(out.glob(f"scratch/*/*/*/answers/{model}.txt")):
        _title, *blocks = file.read_text(encoding="utf-8").strip().split("\n\n")
        for block in blocks:
            texts: dict[str, str] = {}
            for line in block.splitlines():
                label, _, text = (part.strip() for part in line.partition("|"))
                texts[label] = f"{texts.get(label, '')} {text}".strip()
            question = re.findall(r"<\|im_start\|>user (.*?)<\|im_end\|>", texts["prompt"])[-1]
            samples.append(Sample(question, texts["expected"], texts["answer"]))
    return samples


def format_row(*cells: str) -> str:
    shortened = (textwrap.shorten(cell, _WIDTH, placeholder="...") for cell in cells)
    widths = (_WIDTH, _WIDTH, 16, 16)
    return "  ".join(map(str.ljust, shortened, widths, strict=False)).rstrip()


def describe_scores(before: list[Sample], after: list[Sample]) -> list[str]:
    """The accuracies, and how much of the initial one is due to the format of the answers."""
    specialties = {one.expected for one in before}
    wrong = [one for one in before if one.answer != one.expected]
    malformed = [one for one in wrong if one.answer not in specialties]
    right = sum(one.answer == one.expected for one in after)
    lines = [
        f"accuracy on {len(after)} test records: {1 - len(wrong) / len(before):.2f} before "
        f"training, {right / len(after):.2f} after"
    ]
    if wrong and len(malformed) == len(wrong):
        lines.append(
            "The initial score is this low only because of the format: none of the wrong answers "
            "is the name of a specialty. It does not show how much medicine the model knew, and "
            f"guessing one of the {len(specialties)} names would score {1 / len(specialties):.2f}."
        )
    elif malformed:
        lines.append(
            f"Of the {len(wrong)} wrong answers before training, {len(malformed)} are not the name "
            "of a specialty, so a part of the gain is that the model has learned the format."
        )
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("out", type=Path, help="the folder of `fedtrain run --out`")
    out = parser.parse_args().out
    before, after = read_samples(out, "initial"), read_samples(out, "together")
    if not before or [one.question for one in before] != [one.question for one in after]:
        parser.exit(1, f"{out} lacks answers from before or after training; let the run finish\n")
    print("\n" + format_row("DIAGNOSIS", "BEFORE", "AFTER", "EXPECTED"))
    for old, new in zip(before[:SHOWN], after, strict=False):
        print(format_row(old.question, old.answer, new.answer, old.expected))
    print()
    for line in describe_scores(before, after):
        print(textwrap.fill(line, 100))


if __name__ == "__main__":
    main()
