"""Turns a labeled text into tokens."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from fedtrain.errors import ContractError
from fedtrain.recipes.data import Encoded, Encoder, Row
from fedtrain.recipes.data.backend import encode_text
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.encoding import describe_tokenizer
from fedtrain.recipes.data.reader import Values
from fedtrain.recipes.data.record_types import MAX_RECORD_CHARACTERS, UnusableRecord, try_record
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.text_classification.reader import LabeledText, LabeledTextReader


class LabeledTextEncoder(Encoder[LabeledTextReader, LabeledText]):
    """Makes one row, whose labels are positions in the reader's `label_names`.

    With `multiLabel`, their number follows them, so that a row without any still has an entry.
    """

    def describe(self) -> object:
        labels, is_multi = self.reader.labels.describe(), self.reader.settings.multi_label
        return ["TextClassification", labels, is_multi, describe_tokenizer(self.tokenizer)]

    def rehearse(self) -> None:
        text = ("word " * self.options.max_length)[:MAX_RECORD_CHARACTERS]
        if isinstance(problem := try_record(self._tokenize, text), UnusableRecord):
            message = f"model.base cannot tokenize a made-up record: {problem}"
            raise ContractError("BadTokenizer", message)

    def encode(self, example: LabeledText) -> Encoded:
        text, labels = example
        ids, was_cut = self._tokenize(text)
        end = [len(self.reader.label_names)] if self.reader.settings.multi_label else []
        rows, content = [Row(ids, labels + end)], [text, str(labels)]
        return Encoded(rows=rows, key=text, content=content, labels=labels, was_cut=was_cut)

    def encode_input(self, values: Values, columns: Columns, tested: Encoded | None) -> Encoded:
        if tested:
            return tested
        text = read_text(values["text"], f"column {columns.name('text')}")
        ids, was_cut = self._tokenize(text)
        return Encoded(rows=[Row(ids, [0])], key=text, content=[text], was_cut=was_cut)

    def preview(self, record: Mapping[str, Any]) -> Iterator[str]:
        positions = list_labels(record, multi_label=self.reader.settings.multi_label)
        yield "The first record as the model sees it, and the [[labels]] that it learns:"
        yield self.tokenizer.decode(record["input_ids"])
        yield f"[[{', '.join(self.reader.label_names[at] for at in positions)}]]"

    def _tokenize(self, text: str) -> tuple[list[int], bool]:
        """The tokens of a text, and whether it was cut. Raises UnusableRecord."""
        limit, known = self.options.max_length, self.options.vocabulary_size
        ids = encode_text(self.tokenizer, text, add_special_tokens=True)
        if ids is None:
            ids = self.tokenizer(text, verbose=False)["input_ids"]
        if was_cut := len(ids) > limit:  # The tokenizer keeps its closing special tokens.
            ids = self.tokenizer(text, truncation=True, max_length=limit)["input_ids"][:limit]
        if not ids:
            raise UnusableRecord("the text has no token")
        # On a GPU, looking up such a token is an error from which the process cannot recover.
        if known is not None and max(ids) >= known:
            raise UnusableRecord("the record has a token that the model does not know")
        return ids, was_cut


def list_labels(record: Mapping[str, Any], *, multi_label: bool) -> Sequence[int]:
    """The positions of the labels of an encoded record."""
    labels: Sequence[int] = record["labels"]
    return labels[:-1] if multi_label else labels
