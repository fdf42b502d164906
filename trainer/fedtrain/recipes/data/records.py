"""What the readers yield, and how they say where a problem is."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from fedtrain.errors import DataError

# Tokenizing takes some hundred bytes of memory for each character, so a record needs a limit.
MAX_RECORD_CHARACTERS = 1_000_000


@dataclass(frozen=True, slots=True)
class Place:
    """A position in a file, such as `train.csv, line 7`; `unit` says what `number` counts."""

    file: str
    number: int | None = None
    unit: str = "line"

    def at(self, number: int) -> "Place":
        return replace(self, number=number)

    def __str__(self) -> str:
        return self.file if self.number is None else f"{self.file}, {self.unit} {self.number}"


class Unusable(Exception):
    """One record cannot be used, but the next can be read. The text never quotes the record."""


@dataclass(frozen=True, slots=True)
class Record:
    """The values of one record by their role (see `columns.SHAPES`), or why there are none."""

    place: Place
    values: Mapping[str, object] | Unusable


def unreadable(place: Place, cause: str) -> DataError:
    return DataError("DataUnreadable", f"{place}: {cause}")


def too_large(place: Place, hint: str = "split it") -> DataError:
    return DataError(
        "RecordTooLarge",
        f"{place}: the record has more than {MAX_RECORD_CHARACTERS:,} characters; {hint}",
    )
