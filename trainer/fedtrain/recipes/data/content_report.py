"""Says what the model gets of the records: their labels, and the tokens that it cannot read.

The lines have numbers, file names and the manifest's labels, but nothing that a record says.
"""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from fedtrain.contract.splitting import CHINESE_TAGGER
from fedtrain.recipes.data.conflicts import describe_conflicts
from fedtrain.recipes.data.encoding import Encoded, Encoder
from fedtrain.recipes.data.labels import UnknownLabels
from fedtrain.recipes.data.record_types import Location
from fedtrain.recipes.data.remedies import warn

MULTILINGUAL_MODEL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
MAX_UNKNOWN_SHARE = 0.03
_MAX_LABELS, _MAX_NAMES = 100, 5
_CELL_PARTS = (re.compile(r"[^\n;|,#，、；\"'\[\]]+"), re.compile(r"[^\s\"',\[\]]+"))
"""The labels in a cell with separators or a written list, and the tags in one with spaces."""


@dataclass(slots=True)
class LabelCounts:
    """The labels of some records, by their positions in `Reader.label_names`.

    Attributes:
        skipped: The labels that unusable records name.
        by_file: Whether any usable record of a file has a label.
    """

    used: Counter[int] = field(default_factory=Counter)
    skipped: set[int] = field(default_factory=set)
    by_file: dict[str, bool] = field(default_factory=dict)
    unknown: UnknownLabels = field(default_factory=UnknownLabels)

    def merge(self, later: LabelCounts) -> None:
        self.used += later.used
        self.skipped |= later.skipped
        self.unknown.merge(later.unknown)
        for file, has_labels in later.by_file.items():
            self.by_file[file] = has_labels or self.by_file.get(file, False)


class ContentReport:
    """Collects the records of the files that the field `source` names."""

    def __init__(self, source: str, encoder: Encoder[Any, Any]) -> None:
        self._source, self._encoder, self._reader = source, encoder, encoder.reader
        self.tokens = self.unknown = 0
        self.labels = LabelCounts()

    def add(self, record: Encoded, location: Location) -> None:
        if (unknown := self._encoder.unknown_token) is not None:
            for ids in (row.ids for row in record.rows):
                self.tokens += len(ids)
                self.unknown += list(ids).count(unknown)
        if self._reader.label_names:
            for label in record.labels:
                self.labels.used[label] += 1
            if record.labels or location.file not in self.labels.by_file:
                self.labels.by_file[location.file] = bool(record.labels)

    def add_skipped(self, values: Mapping[str, object]) -> None:
        """Note the labels that an unusable record names, whatever else is wrong with it."""
        if not self._reader.label_names:
            return
        left = [values.get(role) for role in {needed[-1] for needed, _ in self._reader.shapes}]
        while left:
            if isinstance(value := left.pop(), list | dict):
                left += value.values() if isinstance(value, dict) else value
            elif isinstance(value, str | int | float):
                cell = str(value)
                words = {cell, *(word for parts in _CELL_PARTS for word in parts.findall(cell))}
                found = map(self._reader.find_label, words)
                self.labels.skipped.update(label for label in found if label is not None)

    def list_lost(self) -> list[str]:
        """The labels that only skipped records have, as they are or misspelled."""
        misspelled = self.labels.unknown.guess_meanings(self._reader.label_names)
        return [
            name
            for at, name in enumerate(self._reader.label_names)
            if not self.labels.used[at] and (at in self.labels.skipped or name in misspelled)
        ]

    def describe_labels(self, pieces: Sequence[Path]) -> Iterator[str]:
        source, has_entities = self._source, self._reader.settings.info.has_tags
        if self._reader.label_names:
            what = "entities by kind" if has_entities else "records by label"
            yield f"{source}: {what}: {self._list_counts()}"
            yield from describe_conflicts(source, pieces)
        if bare := [file for file, has_labels in self.labels.by_file.items() if not has_labels]:
            what = "an entity" if has_entities else "a label"
            yield warn(
                source,
                f"no record of {join_first(bare)} has {what}; remove files that "
                "nobody has annotated, and check recipe.data.columns and labelMap",
            )

    def _list_counts(self) -> str:
        """The most common label first. Of very many, those in the middle are left out."""
        counts = Counter({n: self.labels.used[at] for at, n in enumerate(self._reader.label_names)})
        shown = [f"{name} ({count})" for name, count in counts.most_common()]
        if len(shown) > _MAX_LABELS:
            shown[_MAX_LABELS // 2 : -_MAX_LABELS // 2] = [f"{len(shown) - _MAX_LABELS} more"]
        return ", ".join(shown)


def describe_unknown(
    source: str, unknown: int, tokens: int, encoder: Encoder[Any, Any]
) -> Iterator[str]:
    """The line about the `unknown` ones among the `tokens` that `ContentReport`s have counted."""
    if tokens:
        share = unknown / tokens
        what = f"the tokenizer does not know {share:.1%} of the tokens"
        line = f"{source}: {what}"
        if share > MAX_UNKNOWN_SHARE:
            example = f", such as {MULTILINGUAL_MODEL}" if encoder.reader.label_names else ""
            if encoder.reader.settings.info.has_tags:
                example += f", or {CHINESE_TAGGER} for Chinese"
            line = warn(
                source,
                f"{what}, and the model cannot tell unknown tokens apart; use a "
                f"model.base that knows your language{example}",
            )
        yield line


def join_first(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else ""
    return ", ".join(names[:_MAX_NAMES]) + more
