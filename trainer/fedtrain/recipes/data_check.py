"""`python -m fedtrain.recipes.data_check`: tells whoever holds some data whether it is usable.

With a privacy budget, a task skips any number of records, because the coordinator sees whether it
fails. This applies the checks of a task without a budget, except for those that need a tokenizer.

Standard input has one line of JSON, with a list of arguments for `check`. Standard output gets the
list of results, which may quote the files.
"""

import json
import os
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from fedtrain.common import installation
from fedtrain.contract import find_facts
from fedtrain.errors import DataError
from fedtrain.privacy import accounting
from fedtrain.recipes import catalog
from fedtrain.recipes.data import (
    DataOptions,
    Encoded,
    Encoder,
    Row,
    prepare_splits,
    recurring_ids,
    remedies,
)
from fedtrain.recipes.data.decoding import choose_codec
from fedtrain.recipes.data.files import list_readable
from fedtrain.recipes.data.formats import get_format
from fedtrain.recipes.data.preparation import find_test_files
from fedtrain.recipes.data.reader import Reader
from fedtrain.recipes.data.record_types import Location


class _NoTokens(Encoder[Reader[Any, Any], Any]):
    """Keeps only the labels of a record."""

    def __init__(self, reader: Reader[Any, Any]) -> None:
        self.reader, self.options, self.unknown_token = reader, reader.options, None

    def describe(self) -> None:
        return None

    def rehearse(self) -> None:
        return None

    def preview(self, record: Mapping[str, Any]) -> Iterable[str]:
        return ()

    def encode(self, example: Any) -> Encoded:
        names = self.reader.label_names
        labels = self.reader.write(example, {}).labels if names else ()
        key = repr(example)
        positions = [names.index(label) for label in labels]
        return Encoded(rows=[Row([0], [0])], key=key, content=[key], labels=positions)


def check(
    *,
    recipe: str,
    arguments: Sequence[str],
    folder: str,
    private: bool | Mapping[str, float],
    command: remedies.Command,
    only_encodings: bool = False,
    only_ids: bool = False,
) -> dict[str, str]:
    """Read all files of a recipe. Returns the `mistake` in them, or why they stay `unchecked`.

    Args:
        private: Whether there is a budget. With local noise, it holds the budget's `delta`.
        only_encodings: Whether to look only for files that cannot be decoded.
        only_ids: Whether to look only for people whom `holdOut` would put on both sides.
    """
    settings = catalog.find_reader(recipe).settings_class.parse(arguments, {})
    names_people = "patient" in dict(settings.columns)
    options = DataOptions.from_settings(
        settings,
        # The owner may not have said yet who counts as one person.
        one_record_per_patient=settings.one_record_per_patient or not names_people,
        private=bool(private),
        for_owner=True,
        is_trial=True,
    )
    encoder, lines = _NoTokens(catalog.choose_reader(settings)(options, settings)), list[str]()
    try:
        with remedies.for_command(command), tempfile.TemporaryDirectory() as cache:
            if only_encodings:
                _check_encodings(Path(folder), options)
                return {}
            if only_ids:
                return _check_ids(Path(folder), encoder.reader)
            training, _ = prepare_splits(
                Path(folder), options, encoder, Path(cache), log=lines.append, workers=1
            )
            if training is not None and isinstance(private, Mapping):
                return _check_people(training.count_people() or 0, private["delta"])
    except DataError as error:
        if error.reason == "DataUnreadable" and _is_closed(Path(folder), options):
            return {"unchecked": str(error)}  # a task may run as another user
        unknown = (line for line in lines if find_facts(line).unknown_labels)
        return {"mistake": ". ".join([str(error), *unknown]).removesuffix(".")}
    return {}


def _check_people(people: int, delta: float) -> dict[str, str]:
    """A task would refuse them only after it has paid for their noisy count."""
    try:
        accounting.check_patients(people, delta)
    except ValueError as error:
        return {"mistake": str(error)}
    return {}


def _check_ids(folder: Path, reader: Reader[Any, Any]) -> dict[str, str]:
    options = reader.options
    if "patient" in options.columns:
        return {}
    try:
        if find_test_files(folder, options, reader):
            return {}
        column = recurring_ids.find_column(
            [folder / name for name in sorted(list_readable(folder, options.files))],
            lambda path: reader.read_file(path, reader.create_columns(), Location(path.name), []),
            lambda path, columns: reader.files.read(path, columns, Location(path.name), []),
            spared=options.columns.values(),
        )
    except (DataError, OSError) as error:  # A task will fail on the same file, if it must.
        return {"unchecked": str(error)}
    if column is None:
        return {}
    remedy = "name it in recipe.data.columns.patient, or else set recipe.data.noPerson to true"
    return {"mistake": f"recipe.data.holdOut: {recurring_ids.describe(column)}; {remedy}"}


def _check_encodings(folder: Path, options: DataOptions) -> None:
    """Raises DataError if a text file is not in the encoding in which a task would read it."""
    for pattern in (*options.files, *options.test_files):
        for name in sorted(list_readable(folder, [pattern])):
            if get_format(folder / name).is_text:
                choose_codec(folder / name, Location(name), options, notes=[])


def _is_closed(folder: Path, options: DataOptions) -> bool:
    patterns = (*options.files, *options.test_files)
    paths = [folder, *(path for pattern in patterns for path in folder.glob(pattern))]
    return not all(os.access(path, os.R_OK) for path in paths)


if __name__ == "__main__":
    with installation.guard("this file"):
        json.dump([check(**request) for request in json.loads(sys.stdin.readline())], sys.stdout)
