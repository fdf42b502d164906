"""Deals the topics of a table out to members of unequal size."""

import random
import statistics
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from benchmarks.panel.tables import Record, Table

Mixes = Mapping[str, Sequence[int]]
"""How many records each member has of each topic."""

OWN_TOPICS: Mixes = {
    "large": [56, 56, 56, 56, 0, 0, 0, 0],
    "middle": [0, 0, 8, 8, 24, 24, 0, 0],
    "small": [4, 4, 0, 0, 0, 0, 12, 12],
}
OVERLAPPING: Mixes = {
    "large": [70] * 8 + [0] * 6,
    "middle": [0] * 5 + [30] * 6 + [0] * 3,
    "small": [0] * 9 + [12] * 5,
}
SAME_MIX: Mixes = {"large": [24] * 8, "middle": [6] * 8, "small": [3] * 8}
EQUAL: Mixes = {"first": [12] * 8, "second": [12] * 8, "third": [12] * 8}
THOUSANDS: Mixes = {
    "large": [80] * 6 + [100] * 6 + [92] * 4 + [0] * 4,
    "middle": [20] * 6 + [0] * 10 + [100] * 2 + [0] * 2,
    "small": [0] * 12 + [8] * 4 + [0] * 2 + [48] * 2,
}


class Deal(NamedTuple):
    """The topics, each member's training records, and the test records of all topics."""

    topics: list[str]
    members: dict[str, list[Record]]
    test: list[Record]


def deal_topics(table: Table, mixes: Mixes, draw: int) -> Deal:
    """Draw the topics and the records. An answer is its topic's name in plain words."""
    rng = random.Random(draw)
    by_topic: dict[str, list[Record]] = {}
    for record in map(_spell_label, rng.sample(table.train, len(table.train))):
        by_topic.setdefault(record.label, []).append(record)
    test = [_spell_label(record) for record in table.test]

    needed = [sum(counts) for counts in zip(*mixes.values(), strict=True)]
    usable = sorted(topic for topic, records in by_topic.items() if len(records) >= max(needed))
    topics = rng.sample(usable, len(needed))
    members = {}
    for name, counts in mixes.items():
        own = []
        for topic, count in zip(topics, counts, strict=True):
            own += [by_topic[topic].pop() for _ in range(count)]
        members[name] = rng.sample(own, len(own))
    return Deal(topics, members, [record for record in test if record.label in topics])


def score_own_mix(accuracies: Sequence[float], counts: Sequence[int]) -> float:
    """The accuracy on test records that have the mix of a member's training records."""
    return statistics.fmean(accuracies, weights=counts)


def score_lacked(accuracies: Sequence[float], counts: Sequence[int]) -> float | None:
    """The accuracy on the topics of which a member has no record, if there are any."""
    lacked = [accuracy for accuracy, count in zip(accuracies, counts, strict=True) if not count]
    return statistics.fmean(lacked) if lacked else None


def _spell_label(record: Record) -> Record:
    return Record(record.text, record.label.lower().replace("_", " "))
