"""Reads a record's text and its labels."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from fedtrain.errors import ContractError
from fedtrain.recipes.data import DataOptions, Encoded, Encoder, Row
from fedtrain.recipes.data.column_report import advise_context
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.encoding import Tokenizer, describe_tokenizer
from fedtrain.recipes.data.labels import Labels, UnknownLabel
from fedtrain.recipes.data.lists import parse_list
from fedtrain.recipes.data.record_types import MAX_RECORD_CHARACTERS, UnusableRecord, try_record
from fedtrain.recipes.data.values import read_text

_LABEL_COLUMNS = ("label", "labels", "category")
_SEPARATORS = ("\n", ";", "|", ",", "#")  # doccano joins labels with the last one
_ANY_SEPARATOR = re.compile("|".join(map(re.escape, _SEPARATORS)))


class LabeledTextEncoder(Encoder):
    """Makes one row, whose labels are positions in `classes`.

    With `multi_label`, `len(classes)` follows them, so that a row without any still has an entry.
    """

    shapes = tuple((("text", name), ()) for name in _LABEL_COLUMNS)

    def __init__(
        self,
        tokenizer: Tokenizer,
        options: DataOptions,
        classes: Sequence[str],
        label_map: Mapping[str, str],
        *,
        multi_label: bool,
    ) -> None:
        self._tokenizer, self._options, self._is_multi = tokenizer, options, multi_label
        self._labels, self._end = Labels(classes, label_map), len(classes)

    def describe(self) -> object:
        tokenizer = describe_tokenizer(self._tokenizer)
        return ["TextClassification", self._labels.describe(), self._is_multi, tokenizer]

    def advise(self, used: Sequence[str], unused: Sequence[str]) -> Iterator[str]:
        return advise_context(unused)

    def rehearse(self) -> None:
        text = ("word " * self._options.max_length)[:MAX_RECORD_CHARACTERS]
        if isinstance(problem := try_record(self.tokenize, text), UnusableRecord):
            message = f"model.base cannot tokenize a made-up record: {problem}"
            raise ContractError("BadTokenizer", message)

    def encode(self, values: Mapping[str, object], columns: Columns) -> Encoded:
        role = next(name for name in _LABEL_COLUMNS if name in values)
        labels = self._read_labels(values[role], f"column {columns.name(role)}")
        text = read_text(values["text"], f"column {columns.name('text')}")
        ids, was_cut = self.tokenize(text)
        row = Row(ids, [*labels, self._end] if self._is_multi else labels)
        return Encoded(rows=[row], key=text, content=[text, str(labels)], was_cut=was_cut)

    def tokenize(self, text: str) -> tuple[list[int], bool]:
        """The tokens of a text, and whether it was cut. Raises UnusableRecord."""
        limit, known = self._options.max_length, self._options.vocabulary_size
        ids: list[int] = self._tokenizer(text, verbose=False)["input_ids"]
        if was_cut := len(ids) > limit:  # The tokenizer keeps its closing special tokens.
            ids = self._tokenizer(text, truncation=True, max_length=limit)["input_ids"][:limit]
        if not ids:
            raise UnusableRecord("the text has no token")
        # On a GPU, looking up such a token is an error from which the process cannot recover.
        if known is not None and max(ids) >= known:
            raise UnusableRecord("the record has a token that the model does not know")
        return ids, was_cut

    def _read_labels(self, value: object, what: str) -> list[int]:
        if not isinstance(value, list):
            # An empty cell says that no label applies, but JSON's null says nothing.
            value = self._split(read_text(value, what, required=value is None))
        words = (read_text(item, what, required=False) for item in value)
        found = set()
        for word in filter(str.strip, words):
            if (position := self._labels.find(word)) is None:
                raise UnknownLabel(what, word)
            found.add(position)
        if not self._is_multi and len(found) != 1:
            cause = "has several labels; set recipe.multiLabel" if found else "is empty"
            raise UnusableRecord(f"{what} {cause}")
        return sorted(found)

    def _split(self, cell: str) -> list[Any]:
        """The labels in a cell. A label may contain a separator, so known labels decide."""
        if self._labels.find(cell) is not None:
            return [cell]
        if (listed := parse_list(cell)) is not None:
            return listed
        splits = [*(cell.split(mark) for mark in _SEPARATORS), _ANY_SEPARATOR.split(cell)]
        for words in splits:
            known = [self._labels.find(word) is not None for word in words if word.strip()]
            if known and all(known):
                return words
        return splits[-1] if self._is_multi else [cell]
