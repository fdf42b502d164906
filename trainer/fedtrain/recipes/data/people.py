"""Decides which records belong to one person, who is what a privacy budget protects."""

import json
import re
from collections import Counter
from collections.abc import Sequence
from pathlib import PurePosixPath

from blake3 import blake3

from fedtrain.recipes.data.columns import fold_text
from fedtrain.recipes.data.compression import strip_compression
from fedtrain.recipes.data.record_types import Document

UNKNOWN = -1
"""The number for a record whose person is not known, which only a task without a budget uses."""

INTEGER = re.compile(r"([0-9]+)(?:\.0+)?")
PLACEHOLDERS = {"", "-", "?", "na", "n/a", "#n/a", "<na>", "nan", "none", "null", "\\n", "unknown"}
"""What exports write for a missing id; the last but one is SQL's \\N."""


def normalize_id(text: str) -> str:
    """Return an id without what formats change: `17`, ` 17`, `17.0` and `017` are the same."""
    folded = fold_text(text)
    number = INTEGER.fullmatch(folded)
    return (number[1].lstrip("0") or "0") if number else folded


def is_placeholder(text: str) -> bool:
    return normalize_id(text) in PLACEHOLDERS


class People:
    """Numbers people in the order of their first records, so that no id or hash of one is stored.

    Args:
        files: The names of all files that are read.
    """

    def __init__(self, files: Sequence[str]) -> None:
        self._stems = Counter(map(_get_stem, files))
        self._numbers: dict[bytes, int] = {}
        self._table = ""
        self._repeats: Counter[bytes] = Counter()
        self._document: tuple[str, Document, int] | None = None

    def number_by_id(self, text: str) -> int:
        return self._number(_hash(normalize_id(text)))

    def number_by_content(self, parts: Sequence[str], file: str, table: str) -> int:
        """The person of a record without an id, if nobody has two records in a table.

        Two tables may be copies, so the n-th record with some content is the same person in each.
        Only files of one name, such as train.csv and train.xlsx, may spell it differently,
        because elsewhere one more record would change which other records make a person.
        """
        if table != self._table:
            self._table, self._repeats = table, Counter()
        is_export = self._stems[_get_stem(file)] > 1
        content = _hash([normalize_id(part) for part in parts] if is_export else parts)
        self._repeats[content] += 1
        return self._number(content + self._repeats[content].to_bytes(8))

    def number_by_document(self, document: Document, file: str) -> int:
        """The person of all records of a document, which counts like one record of a table."""
        if self._document is None or self._document[:2] != (file, document):
            self._document = file, document, self.number_by_content([document.digest], file, file)
        return self._document[2]

    def _number(self, key: bytes) -> int:
        return self._numbers.setdefault(key, len(self._numbers))


def _get_stem(file: str) -> str:
    return strip_compression(PurePosixPath(file)).stem


def _hash(value: object) -> bytes:
    return blake3(json.dumps(value).encode()).digest(16)
