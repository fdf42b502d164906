"""What a recipe tells this package second: the tokens of an example."""

import json
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from numpy.typing import NDArray

from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.images import Image
from fedtrain.recipes.data.reader import Reader, Values
from fedtrain.recipes.data.record_types import Record

IGNORED = -100
"""The label for which PyTorch's cross entropy computes no loss."""

Tokenizer = Any  # one of Transformers, which this package does not import
Integers = Sequence[int] | NDArray[Any]


@dataclass(frozen=True, slots=True)
class Row:
    """A sequence that the model reads in one piece, and what it should predict."""

    ids: Integers
    labels: Integers


@dataclass(frozen=True, slots=True, kw_only=True)
class Encoded:
    """One record of one person.

    Args:
        rows: One sequence, or several that each have a label for every token.
        key: The text whose hash decides whether a record without a person is held out.
        content: All values that decide the rows, by which copies of the record are recognized.
        labels: The position in `Reader.label_names` of each of its labels or entities.
        was_cut: Whether the end of the record is missing.
        was_shortened: Whether the middle of its prompt is missing.
        is_windowed: Whether the rows are windows of a long text, of which each becomes a record.
        extra: Numbers for the recipe's own evaluation, which the model does not get.
        images: The images whose tokens are in the rows, in their order.
        remarks: What the log should count, each completing "the record ..." without quoting it.
            A `Caution` among them becomes a warning.
        test_remarks: More of them, which count only for a test record.
        owner_remarks: More of them, which may quote the record, and so reach only its owner. They
            name what is ignored, and the log counts the records that have any.
    """

    rows: Sequence[Row]
    key: str
    content: Sequence[str]
    labels: Sequence[int] = ()
    was_cut: bool = False
    was_shortened: bool = False
    is_windowed: bool = False
    extra: Integers = ()
    images: Sequence[Image] = ()
    remarks: Sequence[str] = ()
    test_remarks: Sequence[str] = ()
    owner_remarks: Sequence[str] = ()

    def list_windows(self) -> list[Encoded]:
        """The records to store, which is this one unless it has windows."""
        return [replace(self, rows=[row]) for row in self.rows] if self.is_windowed else [self]

    def to_record(self) -> dict[str, Any]:
        """The record as the cache of tokens would return it."""
        record: dict[str, Any] = {
            "input_ids": [token for row in self.rows for token in row.ids],
            "labels": [label for row in self.rows for label in row.labels],
        }
        if len(self.rows) > 1:
            record["lengths"] = [len(row.ids) for row in self.rows]
        if len(self.extra):
            record["extra"] = list(self.extra)
        if self.images:
            record["images"] = list(self.images)
        return record


class Encoder[R: Reader[Any, Any], Example](ABC):
    """Turns the examples of `reader` into tokens and labels.

    Attributes:
        unknown_token: The result of `find_unknown_token`.
    """

    def __init__(self, reader: R, tokenizer: Tokenizer) -> None:
        self.reader, self.options, self.tokenizer = reader, reader.options, tokenizer
        self.unknown_token = find_unknown_token(tokenizer)

    @abstractmethod
    def describe(self) -> object:
        """Everything besides the record and `DataOptions` that decides the result, for JSON."""

    @abstractmethod
    def rehearse(self) -> None:
        """Encode a made-up record of the greatest length. Raises ContractError (BadTokenizer).

        With a privacy budget this comes first, because no real record may fail the task.
        """

    @abstractmethod
    def encode(self, example: Example) -> Encoded:
        """Raises UnusableRecord."""

    @abstractmethod
    def preview(self, record: Mapping[str, Any]) -> Iterable[str]:
        """A title, and lines that show the data's owner what the model learns of a record."""

    def read_ahead(
        self, records: Iterable[tuple[str, Record]], columns: Columns
    ) -> Iterable[tuple[str, Record]]:
        """The records and their files in the same order, perhaps with their slow work done."""
        return records

    def encode_record(
        self, values: Values, columns: Columns, unread: Sequence[str] = ()
    ) -> Encoded:
        """Read a record as `Reader.read` does, and encode it. Raises UnusableRecord."""
        example = self.reader.read(values, columns, unread)
        encoded = self.encode(example)
        remarks = self.reader.list_remarks(example, values, columns, unread)
        if not (remarks.for_log or remarks.for_owner or encoded.owner_remarks):
            return encoded  # as most are, for which a copy would take a twentieth of the time
        for_log = [*encoded.remarks, *remarks.for_log]
        return replace(encoded, remarks=for_log, owner_remarks=remarks.for_owner)

    def encode_input(self, values: Values, columns: Columns, tested: Encoded | None) -> Encoded:
        """What the model reads of a record to predict for. Raises UnusableRecord.

        A recipe with `Reader.truth_roles` overrides this for the records that lack them.

        Args:
            tested: The result of `encode_record`, if the record has a usable true result.
        """
        return tested or self.encode_record(values, columns)


def find_unknown_token(tokenizer: Tokenizer) -> int | None:
    """The token for text that the vocabulary lacks. GPT-2 lacks none, and names its EOS token."""
    unknown: int | None = tokenizer.unk_token_id
    return None if unknown == getattr(tokenizer, "eos_token_id", None) else unknown


def describe_tokenizer(tokenizer: Tokenizer) -> str:
    """Return everything about a tokenizer that its tokens depend on."""
    backend = json.loads(tokenizer.backend_tokenizer.to_str())
    backend |= {"truncation": None, "padding": None}  # Each call of a tokenizer sets these.
    return json.dumps([backend, tokenizer.special_tokens_map], sort_keys=True, default=str)
