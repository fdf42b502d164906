"""Reads the files of sample answers in `ANSWERS_FOLDER`, one for each model.

After the title `Model: NAME, round N`, each record is a paragraph of lines `LABEL | TEXT`.
"""

import re
from typing import NamedTuple

_TITLE = re.compile(r"Model: \w+, round (\d+)")


class Sample(NamedTuple):
    prompt: str
    expected: str
    answer: str


def parse_samples(text: str) -> tuple[int, list[Sample]]:
    """The model's round and its samples. Raises ValueError, which quotes nothing."""
    title, *paragraphs = text.removesuffix("\n").split("\n\n")
    if (found := _TITLE.fullmatch(title)) is None:
        raise ValueError("it does not begin with a model's name and round")
    samples = []
    for paragraph in paragraphs:
        lines: dict[str, list[str]] = {label: [] for label in Sample._fields}
        for line in paragraph.split("\n"):
            label, _, rest = line.partition(" | ")
            if label.strip() not in lines:
                raise ValueError("a line has no known label")
            lines[label.strip()].append(rest)
        samples.append(Sample(*map("\n".join, lines.values())))
    return int(found[1]), samples
