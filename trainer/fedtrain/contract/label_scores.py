"""The scores of each label, and how their counts fit into a termination message."""

import base64
import bisect
import json
import zlib
from dataclasses import dataclass
from typing import NamedTuple, Self

from fedtrain.contract.label_counts import LabelCounts, parse_whole_count, score_label

PACKED_LABELS_LIMIT = 1700
"""Maximum length of `LabelTable.pack`, which leaves room for the totals in the same message."""

LABEL_ROWS_LIMIT = 200
"""Maximum number of labels in a packed table."""

_UNPACKED_LIMIT = 2**20


class LabelRow(NamedTuple):
    """A label's scores. `support` is the number of test records, or entities, that have it."""

    label: str
    precision: float
    recall: float
    f1: float
    support: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelTable:
    """The counts of some labels out of `total`, of which `untested` have no test record."""

    counts: LabelCounts
    total: int
    untested: int

    @classmethod
    def from_counts(cls, counts: LabelCounts) -> Self:
        rows = zip(counts.true_positives, counts.false_negatives, strict=True)
        return cls(counts=counts, total=len(counts.labels), untested=sum(not any(r) for r in rows))

    def list_rows(self) -> list[LabelRow]:
        """The scores in the order of the labels' names. They equal scikit-learn's."""
        return [
            LabelRow(label, *score_label(right, wrong, missed), right + missed)
            for label, right, wrong, missed in sorted(self._list_counts())
        ]

    def pack(self) -> str:
        """Compress the table to at most `PACKED_LABELS_LIMIT` characters.

        If the labels do not all fit, it keeps the tested ones with the lowest F1.
        """
        ranked = sorted(
            self._list_counts(), key=lambda r: (not r[1] + r[3], score_label(*r[1:])[2], r[0])
        )

        def pack_first(number: int) -> str:
            columns = [[row[at] for row in sorted(ranked[:number])] for at in range(4)]
            document = [self.total, self.untested, self.counts.kind, *columns]
            text = json.dumps(document, separators=(",", ":"))
            return base64.b85encode(zlib.compress(text.encode(), 9)).decode()

        sizes = range(1, min(len(ranked), LABEL_ROWS_LIMIT) + 1)
        fitting = bisect.bisect(sizes, PACKED_LABELS_LIMIT, key=lambda n: len(pack_first(n)))
        return pack_first(fitting)

    @classmethod
    def unpack(cls, packed: object) -> Self | None:
        """Reverse `pack`, or return None for anything that it did not write."""
        if not isinstance(packed, str) or len(packed) > PACKED_LABELS_LIMIT:
            return None
        try:
            text = zlib.decompressobj().decompress(base64.b85decode(packed), _UNPACKED_LIMIT)
            total, untested, kind, labels, right, wrong, missed = json.loads(text)
            counts = LabelCounts(
                labels=labels,
                true_positives=right,
                false_positives=wrong,
                false_negatives=missed,
                kind=kind,
            )
            total, untested = (parse_whole_count("a total", n) for n in (total, untested))
        except ValueError, TypeError, RecursionError, zlib.error:
            return None
        fits = len(counts.labels) <= LABEL_ROWS_LIMIT
        return cls(counts=counts, total=total, untested=untested) if fits else None

    def _list_counts(self) -> list[tuple[str, int, int, int]]:
        counts = self.counts
        columns = counts.true_positives, counts.false_positives, counts.false_negatives
        return list(zip(counts.labels, *columns, strict=True))
