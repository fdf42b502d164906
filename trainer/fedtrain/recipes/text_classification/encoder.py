"""Reads a record's text and its labels."""

from collections.abc import Iterator, Mapping, Sequence

from fedtrain.errors import ContractError
from fedtrain.recipes.data import DataOptions, Encoded, Encoder, Row, remedies
from fedtrain.recipes.data.column_report import advise_context
from fedtrain.recipes.data.columns import Columns, Shape
from fedtrain.recipes.data.encoding import Tokenizer, describe_tokenizer, find_unknown_token
from fedtrain.recipes.data.exports import warn_of_old_reading
from fedtrain.recipes.data.labels import Labels, UnknownLabel
from fedtrain.recipes.data.record_types import (
    MAX_RECORD_CHARACTERS,
    LeftOut,
    UnusableRecord,
    try_record,
)
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.text_classification.choices import LABEL_COLUMNS, ChoiceExports, pick_labels
from fedtrain.recipes.text_classification.label_cells import is_multi_hot, read_label_names


class LabeledTextReader:
    """Reads the text and the labels of a record, for which it needs no tokenizer."""

    shapes: Sequence[Shape] = tuple((("text", name), ()) for name in LABEL_COLUMNS)
    unread_formats = "spaCy's cats, and one 0/1 column for each label"

    def __init__(
        self,
        options: DataOptions,
        classes: Sequence[str],
        label_map: Mapping[str, str],
        *,
        multi_label: bool,
    ) -> None:
        self._options, self._is_multi, self._end = options, multi_label, len(classes)
        self._labels = Labels(classes, label_map, folds_width=not options.began_before_0_4)
        self._exports = ChoiceExports(options, self._is_label)

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        return self._exports.flatten(record)

    def read_values(self, values: Mapping[str, object], columns: Columns) -> tuple[str, list[int]]:
        """The text, and the positions of its labels in `classes`.

        Raises UnusableRecord, such as LeftOut, or UnknownLabel with the name of a new label.
        """
        labels = self._read_labels(values, columns, self._options.began_before_0_4)
        return read_text(values["text"], f"column {columns.name('text')}"), labels

    def _is_label(self, word: str) -> bool:
        return self._labels.find(word) is not None

    def _read_labels(self, values: Mapping[str, object], columns: Columns, old: bool) -> list[int]:
        role = next(name for name in LABEL_COLUMNS if name in values)
        what = f"column {columns.name(role)}"
        value = pick_labels(values[role], what, old=old)
        if value == [] and not self._is_multi:
            raise LeftOut("the record is not annotated with any label")
        words = read_label_names(value, what, self._is_label, multi_label=self._is_multi, old=old)
        if not old and is_multi_hot(words, self._end):
            raise UnusableRecord(
                f"{what} looks multi-hot, with a 0 or 1 for each label; write the labels' names"
            )
        found = set()
        for word in words:
            if (position := self._labels.find(word)) is None:
                raise UnknownLabel(what, word)
            found.add(position)
        if not self._is_multi and len(found) != 1:
            remedy = remedies.choose("set recipe.multiLabel", init="add --multi-label")
            cause = f"has several labels; {remedy}" if found else "is empty"
            raise UnusableRecord(f"{what} {cause}")
        return sorted(found)


class LabeledTextEncoder(LabeledTextReader, Encoder):
    """Makes one row, whose labels are positions in `classes`.

    With `multi_label`, `len(classes)` follows them, so that a row without any still has an entry.
    """

    def __init__(
        self,
        tokenizer: Tokenizer,
        options: DataOptions,
        classes: Sequence[str],
        label_map: Mapping[str, str],
        *,
        multi_label: bool,
    ) -> None:
        super().__init__(options, classes, label_map, multi_label=multi_label)
        self._tokenizer = tokenizer
        self.label_names, self.unknown_token = classes, find_unknown_token(tokenizer)

    def find_label(self, word: str) -> int | None:
        return self._labels.find(word)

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
        text, labels = self.read_values(values, columns)
        ids, was_cut = self.tokenize(text)
        row = Row(ids, [*labels, self._end] if self._is_multi else labels)
        content, remarks = [text, str(labels)], tuple[str, ...]()
        if self._options.began_before_0_4:
            now = try_record(self._read_labels, values, columns, False)
            remarks = warn_of_old_reading(labels, now, "give it other labels")
        return Encoded(
            rows=[row], key=text, content=content, labels=labels, was_cut=was_cut, remarks=remarks
        )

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
