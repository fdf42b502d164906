"""What a recipe tells this package: which columns it reads, and the tokens of a record."""

import json
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from fedtrain.recipes.data.columns import Columns, Shape
from fedtrain.recipes.data.record_types import Location, Record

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
        labels: The position in `Encoder.label_names` of each of its labels or entities.
        was_cut: Whether the end of the record is missing.
        was_shortened: Whether the middle of its prompt is missing.
        is_windowed: Whether the rows are windows of a long text, of which each becomes a record.
        extra: Numbers for the recipe's own evaluation, which the model does not get.
        remarks: What the log should count, each completing "the record ..." without quoting it.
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
    remarks: Sequence[str] = ()
    test_remarks: Sequence[str] = ()
    owner_remarks: Sequence[str] = ()

    def list_windows(self) -> list["Encoded"]:
        """The records to store, which is this one unless it has windows."""
        return [replace(self, rows=[row]) for row in self.rows] if self.is_windowed else [self]


class Encoder(ABC):
    """Turns the values of a record into tokens and labels."""

    shapes: Sequence[Shape]
    """The sets of columns that a file may have; the first that fits wins."""

    extensions: Sequence[str] = ()
    """File extensions that only `read_file` knows."""

    unread_formats = ""
    """Well-known formats that lack the columns, for the error."""

    has_long_texts = False
    """Whether a plain text may have up to `MAX_TEXT_CHARACTERS`."""

    label_names: Sequence[str] = ()
    """The recipe's labels, if it has any. They are kinds of entities if `has_entities`."""
    has_entities = False

    unknown_token: int | None = None
    """The result of `find_unknown_token` for the encoder's tokenizer."""

    @abstractmethod
    def describe(self) -> object:
        """Everything besides the record and `DataOptions` that decides the result, for JSON."""

    @abstractmethod
    def rehearse(self) -> None:
        """Encode a made-up record of the greatest length. Raises ContractError (BadTokenizer).

        With a privacy budget this comes first, because no real record may fail the task.
        """

    @abstractmethod
    def encode(self, values: Mapping[str, object], columns: Columns) -> Encoded:
        """Encode the values that `columns` picked. Raises UnusableRecord."""

    def encode_record(
        self, values: Mapping[str, object], columns: Columns, unread: Sequence[str]
    ) -> Encoded:
        """Like `encode`, for a record that also has the columns of `Columns.list_unread`."""
        return self.encode(values, columns)

    def find_label(self, word: str) -> int | None:
        """The position in `label_names` of the label that a word in a file stands for, if any."""
        return None

    def advise(self, used: Sequence[str], unused: Sequence[str]) -> Iterator[str]:
        """Lines for the log about records with the roles `used` and well-known `unused` columns."""
        return iter(())

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        """A record or a `TableRow` with plain columns, if some tool nests or spreads them."""
        return record

    def read_file(
        self, path: Path, columns: Columns, location: Location, notes: list[str]
    ) -> Iterator[Record] | None:
        """The records of a file in a format of the recipe's own, or None for any other file."""
        return None

    def has_sentences(self, path: Path) -> bool:
        """Whether the top of a file shows that its records are sentences, with no person column."""
        return False


def find_unknown_token(tokenizer: Tokenizer) -> int | None:
    """The token for text that the vocabulary lacks. GPT-2 lacks none, and names its EOS token."""
    unknown: int | None = tokenizer.unk_token_id
    return None if unknown == getattr(tokenizer, "eos_token_id", None) else unknown


def describe_tokenizer(tokenizer: Tokenizer) -> str:
    """Return everything about a tokenizer that its tokens depend on."""
    backend = json.loads(tokenizer.backend_tokenizer.to_str())
    backend |= {"truncation": None, "padding": None}  # Each call of a tokenizer sets these.
    return json.dumps([backend, tokenizer.special_tokens_map], sort_keys=True, default=str)
