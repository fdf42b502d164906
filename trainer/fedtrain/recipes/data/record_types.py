"""What the readers yield, and how they say where a problem is."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from fedtrain.errors import DataError

# Tokenizing takes some hundred bytes of memory for each character, so a record needs a limit.
MAX_RECORD_CHARACTERS = 1_000_000


@dataclass(frozen=True, slots=True)
class Location:
    """A position in a file, such as `train.csv, line 7`; `unit` says what `number` counts."""

    file: str
    number: int | None = None
    unit: str = "line"

    def at(self, number: int) -> "Location":
        return replace(self, number=number)

    def __str__(self) -> str:
        return self.file if self.number is None else f"{self.file}, {self.unit} {self.number}"


class UnusableRecord(Exception):
    """One record cannot be used, but the next can be read. The text never quotes the record."""


@dataclass(frozen=True, slots=True)
class Record:
    """The values of one record by their role (see `columns.SHAPES`), or why there are none."""

    location: Location
    values: Mapping[str, object] | UnusableRecord


def unreadable_error(location: Location, cause: str) -> DataError:
    return DataError("DataUnreadable", f"{location}: {cause}")


def too_large_error(location: Location, hint: str = "split it") -> DataError:
    return DataError(
        "RecordTooLarge",
        f"{location}: the record has more than {MAX_RECORD_CHARACTERS:,} characters; {hint}",
    )
