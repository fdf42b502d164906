"""Reads Parquet's `ClassLabel`: numbers whose names `datasets` has put into the file's metadata.

Only the manifest and the metadata decide whether the names or the numbers are read, so no record
affects another.
"""

import itertools
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

lazy from pyarrow import parquet, types

from fedtrain.contract import normalize_label
from fedtrain.errors import DataError
from fedtrain.recipes.data.columns import Columns, normalize_name
from fedtrain.recipes.data.formats import Layout, get_format
from fedtrain.recipes.data.parquet_columns import list_columns
from fedtrain.recipes.data.reader import Reader
from fedtrain.recipes.data.record_types import LeftOut, Location, Record, UnusableRecord
from fedtrain.recipes.data.remedies import warn

UNLABELED = "-1"

Keys = tuple[str, ...]
"""The folded keys that lead to a value within a cell, through any lists."""


class ClassLabels:
    """The class labels in those columns of a file that have the true result or fill a template."""

    def __init__(
        self, reader: Reader[Any, Any], path: Path, columns: Columns, location: Location
    ) -> None:
        self._reader, self._path, self._columns, self._location = reader, path, columns, location

    def decode(
        self,
        records: Iterator[Record],
        notes: list[str],
        is_exempt: Callable[[object], bool] = lambda _: False,
    ) -> Iterator[Record]:
        """The file's records with the words that the manifest knows, except in exempt cells."""
        first = list(itertools.islice(records, 1))  # The file's own reader reports any damage.
        words: dict[str, dict[Keys, dict[str, str]]] = {}
        for role, keys, names in self._list_names():
            if role in self._columns.placeholder_roles:
                words.setdefault(role, {})[keys] = _number_names(names)
            elif "labels" in self._reader.settings.info.settings:
                words.setdefault(role, {})[keys] = self._choose_words(role, names, notes)
            elif self._reader.options.forces_class_names:
                words.setdefault(role, {})[keys] = _number_names(names)
            elif self._reader.options.checks_labels:
                raise self._numbers_error(role)
        for record in itertools.chain(first, records):
            if not words or isinstance(record.values, UnusableRecord):
                yield record
                continue
            values = dict(record.values)
            for role in words.keys() & values.keys():
                problems: list[UnusableRecord] = []
                cell = _translate(values[role], words[role], (), problems)
                if role in self._columns.placeholder_roles:  # It may use only a part of the cell.
                    values[role] = cell
                elif not is_exempt(values[role]):
                    values[role] = problems[0] if problems else cell
            yield replace(record, values=values)

    def _list_names(self) -> Iterator[tuple[str, Keys, list[str]]]:
        if get_format(self._path).layout is not Layout.PARQUET:
            return
        with parquet.ParquetFile(self._path) as file:
            schema = file.schema_arrow
        features = _parse_features(schema.metadata or {})
        found = list_columns(schema, self._columns)
        header = [column.name for column in found]
        for role, at in self._columns.locate(header, self._location).items():
            if role in self._reader.truth_roles or role in self._columns.placeholder_roles:
                column = found[at]
                feature = _find_feature(features, column.keys)
                for keys, names in _find_names(feature, column.stored, ()):
                    yield role, keys, names

    def _choose_words(self, role: str, names: Sequence[str], notes: list[str]) -> dict[str, str]:
        """The word for each number, which is its name unless the manifest means the numbers.

        It does if it knows as many numbers as names, or if its labelMap overrules a name.
        """
        reader = self._reader
        named = _number_names(names)
        if reader.options.forces_class_names:
            return named
        known = list(filter(reader.is_label, named))
        mapped = set(map(normalize_label, reader.settings.label_map))
        conflicts = {number for number in known if self._disagree(number, named[number])}
        overruled = conflicts & mapped.difference(names)  # A key such as "1" may be a name too.
        knows_more_names = not known or sum(map(reader.is_label, names)) > len(known)
        uses_names = knows_more_names and not overruled
        if conflicts:
            used, other = ("names", "numbers") if uses_names else ("numbers", "names")
            problem = (
                f"the ClassLabel in column {self._columns.name(role)} is read by its {used} with "
                f"this manifest, but its {other} would give other labels; if that is wrong, "
                "correct labelMap, or save the labels as text"
            )
            notes.append(warn(str(self._location), problem))
        if not uses_names:
            numbers = [*named, *mapped, *map(normalize_label, reader.label_names)]
            return {number: number for number in numbers}
        for number in mapped.difference(names):
            if number not in named or not reader.is_label(named[number]):
                named[number] = number
        return named

    def _disagree(self, number: str, name: str) -> bool:
        reader = self._reader
        return reader.is_label(name) and reader.find_label(name) != reader.find_label(number)

    def _numbers_error(self, role: str) -> DataError:
        column = self._columns.name(role)
        return DataError(
            "DataUnreadable",
            f"{self._location}: the model would learn the numbers of the ClassLabel in column "
            f"{column}; to learn its names, use the column in a template, as in "
            f'recipe.data.templates: {{completion: "{{{column}}}"}}',
        )


def _number_names(names: Sequence[str]) -> dict[str, str]:
    return {str(number): name for number, name in enumerate(names)}


def _parse_features(metadata: Mapping[bytes, bytes]) -> Mapping[str, object]:
    try:
        features = json.loads(metadata[b"huggingface"])["info"]["features"]
    except KeyError, TypeError, ValueError, RecursionError:
        return {}  # Another program wrote the file, so its numbers have no names.
    return features if isinstance(features, dict) else {}


def _find_feature(feature: object, keys: Sequence[str]) -> object:
    for key in keys:
        if isinstance(feature, dict) and feature.get("_type") == "Sequence":
            feature = feature.get("feature")  # `datasets` stores it as a struct of lists.
        feature = feature.get(key) if isinstance(feature, dict) else None
    return feature


def _find_names(feature: object, stored: Any, keys: Keys) -> Iterator[tuple[Keys, list[str]]]:
    """The class labels within a feature, whose values have the Arrow type `stored`."""
    while hasattr(stored, "value_type"):
        stored = stored.value_type
    match feature:
        case [item] | {"_type": "Sequence" | "List" | "LargeList", "feature": item}:
            yield from _find_names(item, stored, keys)
        # The metadata outlasts a conversion of the column to text.
        case {"_type": "ClassLabel", "names": list(names)} if names and types.is_integer(stored):
            yield keys, list(map(str, names))
        case dict() if types.is_struct(stored):
            for field in stored:
                inner = (*keys, normalize_name(field.name))
                yield from _find_names(feature.get(field.name), field.type, inner)


def _translate(
    value: object,
    words: Mapping[Keys, Mapping[str, str]],
    keys: Keys,
    problems: list[UnusableRecord],
) -> object:
    """A value with words for its numbers. One without a word becomes one of the `problems`."""
    if isinstance(value, list):
        return [_translate(item, words, keys, problems) for item in value]
    if isinstance(value, dict) and keys in words:  # `Exports` has wrapped an annotation.
        return {key: _translate(item, words, keys, problems) for key, item in value.items()}
    if isinstance(value, dict):
        return {key: _translate(item, words, (*keys, key), problems) for key, item in value.items()}
    if not isinstance(value, str) or keys not in words:
        return value
    if value in words[keys]:
        return words[keys][value]
    if value == UNLABELED:
        problems.append(LeftOut("the record is unlabeled, with a ClassLabel of -1"))
    else:
        problems.append(UnusableRecord("has a number for which its ClassLabel has no name"))
    return problems[-1]
