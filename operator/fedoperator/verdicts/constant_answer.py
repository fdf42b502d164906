"""Compares a classifier with always answering the most common label.

That answer's accuracy is hard to beat if a label is rare, even for a useful model. So a model may
also beat it by its mean recall, which is at most 1/k on k labels if its answers ignore the input.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from fedoperator.api.base import StatusModel
from fedoperator.api.label_scores import LabelScores
from fedoperator.verdicts.interval import Z_95, compute_interval
from fedtrain.contract import LabelCounts, parse_whole_count


class Tally(NamedTuple):
    """How many test `records` have a label, and how many of those the model got `right`."""

    right: int
    records: int


Tallies = Mapping[str, Tally]


class ConstantAnswer(StatusModel):
    """How a classifier compares with the constant answer. A site stores this with its figures.

    Attributes:
        share, chance: The accuracy and the mean recall of the constant answer.
        accuracy, recall: Those of the model.
        beats_share, beats_chance: Whether the model's lead is significant at the 95% level.
    """

    share: float
    chance: float
    accuracy: float
    recall: float
    beats_share: bool
    beats_chance: bool

    @property
    def is_beaten(self) -> bool:
        return self.beats_share or self.beats_chance


def is_complete(tallies: Tallies, metrics: Mapping[str, float], records: int | None) -> bool:
    """Whether the tallies explain an evaluation's accuracy, with one label for each record. Those
    of a tagger, of several labels a record, or of only some labels do not."""
    if not records or sum(one.records for one in tallies.values()) != records:
        return False
    right = sum(one.right for one in tallies.values())
    return math.isclose(right / records, metrics.get("accuracy", math.nan), abs_tol=1e-6)


def compare(tallies: Tallies, copies: float = 1) -> ConstantAnswer:
    """The comparison for complete tallies, which count each test record `copies` times."""
    tested = [one for one in tallies.values() if one.records]
    records = sum(one.records for one in tested)
    share = max(one.records for one in tested) / records
    accuracy = sum(one.right for one in tested) / records
    least_lead, _ = compute_interval(accuracy, records / copies, share, records / copies)
    recalls = [one.right / one.records for one in tested]
    return ConstantAnswer(
        share=share,
        chance=1 / len(tested),
        accuracy=accuracy,
        recall=sum(recalls) / len(recalls),
        beats_share=least_lead > 0,
        beats_chance=_beats_chance(recalls, [one.records / copies for one in tested]),
    )


def _beats_chance(recalls: Sequence[float], sizes: Sequence[float]) -> bool:
    """A z-test of the recalls' sum against 1, with a continuity correction.

    A guesser that gives a label at the rate q has a recall of q for it, with a variance of
    q (1 - q) / n. The rates are estimated by scaling the recalls to a sum of 1.
    """
    total = sum(recalls)
    lead = total - 1 - 0.5 * len(sizes) / sum(sizes)
    if lead <= 0:
        return False
    variance = 0.0
    for recall, size in zip(recalls, sizes, strict=True):
        rate = recall / total
        # A few lucky answers overstate their labels' rates, which must not shrink 1 - q.
        variance += rate * (1 - min(rate, 1 / len(sizes))) / size
    return lead > Z_95 * math.sqrt(variance)


def add_tallies(parts: Iterable[Tallies]) -> Tallies:
    sums: dict[str, Tally] = {}
    for part in parts:
        for label, one in part.items():
            old = sums.get(label, Tally(0, 0))
            sums[label] = Tally(old.right + one.right, old.records + one.records)
    return sums


def tally_scores(scores: LabelScores | None) -> Tallies:
    if scores is None or scores.entities:
        return {}
    return {one.label: Tally(round(one.recall * one.support), one.support) for one in scores.labels}


def tally_counts(counts: LabelCounts) -> Tallies:
    if counts.kind == "entities":
        return {}
    rows = zip(counts.labels, counts.true_positives, counts.false_negatives, strict=True)
    return {label: Tally(right, right + missed) for label, right, missed in rows}


def tally_line(line: Mapping[str, Any]) -> Tallies:
    """The tallies in a line of `LOCAL_LABELS_FILE`, or none if it is damaged."""
    tallies = {}
    try:
        for row in line["labels"]:
            records = parse_whole_count("support", row["support"])
            if not 0 <= row["recall"] <= 1:
                return {}
            tallies[row["label"]] = Tally(round(row["recall"] * records), records)
    except KeyError, TypeError, ValueError:
        return {}
    return tallies
