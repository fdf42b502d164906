"""Makes a member of each of four sources of MedQuAD, whose sizes are unequal.

MedQuAD (Ben Abacha and Demner-Fushman 2019, CC BY 4.0) is github.com/abachaa/MedQuAD. Convert each
source to a file such as `ghr.jsonl.gz`, with the fields `topic` (its Focus), `question` and
`opening`, which is the first sentence of the answer, cut at 40 words.
"""

import gzip
import json
import random
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

MEDQUAD_SIZES = {"ghr": 800, "ninds": 160, "nhlbi": 80, "cdc": 40}


class Record(NamedTuple):
    prompt: str
    completion: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    train: list[Record]
    validation: list[Record]
    test: list[Record]


def split_medquad(folder: Path) -> dict[str, Member]:
    """Each source is a member, and has each of its topics in only one of the three parts."""
    members = {}
    for name, size in MEDQUAD_SIZES.items():
        by_topic: dict[str, list[Record]] = {}
        with gzip.open(folder / f"{name}.jsonl.gz", "rt", encoding="utf-8") as file:
            for row in map(json.loads, file):
                record = Record(row["question"], row["opening"])
                by_topic.setdefault(row["topic"], []).append(record)
        topics = random.Random(0).sample(list(by_topic.values()), len(by_topic))
        members[name] = Member(
            test=_take_topics(topics, 100),
            validation=_take_topics(topics, 30),
            train=_take_topics(topics, size),
        )
    return members


def _take_topics(topics: list[list[Record]], size: int) -> list[Record]:
    """Remove whole topics until they have `size` records, and return that many."""
    records: list[Record] = []
    while len(records) < size:
        records += topics.pop()
    return records[:size]
