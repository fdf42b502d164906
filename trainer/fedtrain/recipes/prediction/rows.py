"""Reads the file to predict for, whose records may lack their labels or answers."""

from collections.abc import Iterator
from pathlib import Path

from fedtrain.errors import DataError
from fedtrain.log import log
from fedtrain.recipes.data import DataOptions, Encoder
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.decoding import choose_encoding, describe_recognized, recognize_encoding
from fedtrain.recipes.data.files import EXTENSIONS, check_format, read_file
from fedtrain.recipes.data.record_types import DamagedRecord, Location, Record, unreadable_error


class InputColumns(Columns):
    """Also accepts each of the encoder's shapes without its second column, the true result."""

    def __init__(self, options: DataOptions, encoder: Encoder) -> None:
        # A plain text, which SFT learns whole, asks for nothing.
        shapes = [shape for shape in encoder.shapes if tuple(shape[0]) != ("text",)]
        super().__init__(options.columns, shapes, encoder.flatten, options.context, whole_rows=True)
        bare = {needed[0]: ((needed[0],), optional) for needed, optional in self._shapes}
        # Without tags, tokens are only what some tool has made of the text.
        self._inputs = sorted(bare, key=lambda role: role == "tokens")
        self._shapes += [bare[role] for role in self._inputs]

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        flat = super().flatten(record)
        if isinstance(record.get("data"), dict) and not self.match_keys(flat):
            # A task that is yet to be imported into Label Studio has only its data.
            return super().flatten({"annotations": [], **record})
        return flat

    def describe(self) -> str:
        wanted = f"a column named {' or '.join(map(self.name, self._inputs))}"
        context = " and ".join(map(self.name, self.context_roles))
        return f"{wanted}, together with {context}" if context else wanted

    def missing_error(self, location: Location) -> DataError:
        remedy = "name yours with --text COLUMN, or with --column ROLE=NAME"
        return DataError("ColumnMissing", f"{location}: expected {self.describe()}; {remedy}")


def inherit_encoding(path: Path, trained: str | None) -> str | None:
    """The training's encoding, unless it cannot be this file's, which is then recognized."""
    try:
        choose_encoding(path, Location(path.name), [], private=False, stated=trained)
    except DataError:
        if found := recognize_encoding(path):
            log(describe_recognized(path, found))
        return found
    return trained


def read_rows(
    path: Path, options: DataOptions, encoder: Encoder, columns: Columns, notes: list[str]
) -> Iterator[Record]:
    """Yield all records, usable or not. Raises DataError if one may have swallowed others."""
    known = (*EXTENSIONS, *encoder.extensions)
    if problem := check_format(path, known):
        raise unreadable_error(Location(path.name), problem)
    records = encoder.read_file(path, columns, Location(path.name), notes) or read_file(
        path.parent, path.name, columns, notes, private=False, encoding=options.encoding
    )
    for record in records:
        if isinstance(record.values, DamagedRecord):
            raise DataError(record.values.reason, f"{record.location}: {record.values}")
        yield record
