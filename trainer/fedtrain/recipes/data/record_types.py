"""What the readers yield, and how they say where a problem is."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from fedtrain.errors import DataError

# Tokenizing takes some hundred bytes of memory for each character, so a record needs a limit.
MAX_RECORD_CHARACTERS = 1_000_000
MAX_TEXT_CHARACTERS = 16_000_000
"""The limit for a plain text, such as a book, which is tokenized in parts."""


@dataclass(frozen=True, slots=True)
class Location:
    """A position in a file, such as `train.csv, line 7`; `unit` says what `number` counts."""

    file: str
    number: int | None = None
    unit: str = "line"

    def at(self, number: int) -> Location:
        return Location(self.file, number, self.unit)

    def __str__(self) -> str:
        return self.file if self.number is None else f"{self.file}, {self.unit} {self.number}"


class UnusableRecord(Exception):
    """One record cannot be used, but the next can be read. The text never quotes the record.

    Attributes:
        cause: The text without the `position` of a character, by which records are counted.
    """

    def __init__(self, cause: str, *, position: int | None = None) -> None:
        super().__init__(cause if position is None else f"{cause} at character {position}")
        self.cause, self.position = cause, position

    def about(self, subject: str) -> UnusableRecord:
        """The problem of a value, whose text lacks a subject, as that of the record."""
        return UnusableRecord(f"{subject} {self.cause}", position=self.position)


class DamagedRecord(UnusableRecord):
    """A record that fails the task with `reason`, unless the task has a privacy budget."""

    def __init__(self, cause: str, reason: str = "DataUnreadable") -> None:
        super().__init__(cause)
        self.reason = reason


class LeftOut(UnusableRecord):
    """A record that its annotator rejected or that nobody annotated, which is no damage."""


class Unwritable(UnusableRecord):
    """A sound record whose answer the model's tokenizer cannot write."""


class MissingField(UnusableRecord):
    """A record lacks a placeholder's value. Only the owner may see its place and the `detail`."""

    def __init__(self, field: str, present: str) -> None:
        super().__init__(f"a record lacks the {field}")
        self.field = field
        self.detail = f"lacks the {field}; {present}"


class MultilineCell(str):
    """A CSV cell with Unix line ends. Offsets may count those of the file, as in `written`."""

    written: str


@dataclass(frozen=True, slots=True)
class Document:
    """Consecutive records of one person without an id. A copy of them has the same `digest`."""

    line: int
    digest: str


@dataclass(frozen=True, slots=True)
class WholeRow:
    """All columns of a table's row, in order. A row that is unusable, or that has values beside the
    header, may have fewer or more `cells` than `names`. Only Parquet has cells other than text."""

    names: Sequence[str]
    cells: Sequence[object]


@dataclass(frozen=True, slots=True)
class Record:
    """The values of one record by their role (see `Reader.shapes`), or why there are none.

    `names` are those of all its columns, used or not, if its format has any. With
    `Columns.whole_rows`, `whole` is the record as the file has it, even if it is unusable: a row,
    or the text of a JSON object. It is None for other formats, and for what could not be parsed.
    """

    location: Location
    values: Mapping[str, object] | UnusableRecord
    names: Sequence[str] = ()
    document: Document | None = None
    whole: WholeRow | str | None = None


def unreadable_error(location: Location, cause: str) -> DataError:
    return DataError("DataUnreadable", f"{location}: {cause}")


def too_large_error(hint: str = "split it", limit: int = MAX_RECORD_CHARACTERS) -> DamagedRecord:
    cause = f"the record has more than {limit:,} characters; {hint}"
    return DamagedRecord(cause, "RecordTooLarge")


def try_record[T](work: Callable[..., T], *given: object) -> T | UnusableRecord:
    """Return the result of `work` on one record, or why the record is unusable."""
    try:
        return work(*given)
    except UnusableRecord as problem:
        return problem.with_traceback(None)
    except KeyboardInterrupt, SystemExit:
        raise
    except BaseException as error:  # A panic of the tokenizer's Rust code is not an Exception.
        return DamagedRecord(f"the record cannot be processed ({type(error).__name__})")
