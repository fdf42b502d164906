"""Deals public records out to members of unequal size.

Both data sets are under CC BY 4.0:
- Banking77 (Casanueva et al. 2020) is the folder `banking_data` of
  github.com/PolyAI-LDN/task-specific-datasets.
- MedQuAD (Ben Abacha and Demner-Fushman 2019) is github.com/abachaa/MedQuAD. Convert each source to
  a file such as `ghr.jsonl.gz`, with the fields `topic` (its Focus), `question` and `opening`,
  which is the first sentence of the answer, cut at 40 words.
"""

import csv
import gzip
import json
import random
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

MEDQUAD_SIZES = {"ghr": 800, "ninds": 160, "nhlbi": 80, "cdc": 40}
_FEWEST_OF_TOPIC = 110
"""A topic of Banking77 needs this many records for training and validation."""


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


def split_different_topics(folder: Path, draw: int) -> dict[str, Member]:
    """320 and 32 messages. Three quarters of the small member's have two topics of its own.

    Each is tested on all test records of its main topics. The small member also gets a few of the
    others, so that its test records have the mix of its training records.
    """
    train, test = _draw_topics(folder, draw, count=6)
    common, own = list(train)[:4], list(train)[4:]
    large = Member(
        train=_take(train, common, 80),
        validation=_take(train, common, 16),
        test=[record for topic in common for record in test[topic]],
    )
    small = Member(
        train=_take(train, common, 2) + _take(train, own, 12),
        validation=_take(train, common, 4) + _take(train, own, 24),
        test=_take(test, common, 7) + [record for topic in own for record in test[topic]],
    )
    return {"large": large, "small": small}


def split_same_topics(folder: Path, draw: int) -> dict[str, Member]:
    """One member with 240 messages and four with 24, all with the same mix and test records."""
    train, test = _draw_topics(folder, draw, count=6)
    topics = list(train)
    validation = _take(train, topics, 10)
    tests = [record for topic in topics for record in test[topic]]
    sizes = {"large": 40} | {f"small-{number}": 4 for number in range(1, 5)}
    return {
        name: Member(train=_take(train, topics, each), validation=validation, test=tests)
        for name, each in sizes.items()
    }


def _draw_topics(
    folder: Path, draw: int, *, count: int
) -> tuple[dict[str, list[Record]], dict[str, list[Record]]]:
    """The shuffled training and test records of each topic. No two draws share a topic."""
    train = _read_banking(folder / "train.csv")
    test = _read_banking(folder / "test.csv")
    usable = sorted(topic for topic in train if len(train[topic]) >= _FEWEST_OF_TOPIC)
    random.Random(0).shuffle(usable)
    topics = usable[draw * count : (draw + 1) * count]
    return {topic: train[topic] for topic in topics}, {topic: test[topic] for topic in topics}


def _read_banking(file: Path) -> dict[str, list[Record]]:
    with file.open(encoding="utf-8", newline="") as table:
        rows = list(csv.DictReader(table))
    random.Random(0).shuffle(rows)
    by_topic: dict[str, list[Record]] = {}
    for row in rows:
        topic = row["category"].lower().replace("_", " ")
        by_topic.setdefault(topic, []).append(Record(row["text"].strip(), topic))
    return by_topic


def _take(by_topic: Mapping[str, list[Record]], topics: list[str], each: int) -> list[Record]:
    """Remove `each` records from each of the topics, and return them."""
    return [by_topic[topic].pop() for topic in topics for _ in range(each)]


def _take_topics(topics: list[list[Record]], size: int) -> list[Record]:
    """Remove whole topics until they have `size` records, and return that many."""
    records: list[Record] = []
    while len(records) < size:
        records += topics.pop()
    return records[:size]
