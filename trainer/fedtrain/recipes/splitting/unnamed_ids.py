"""Reads the columns that look like people's IDs, although no flag has named them."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from fedtrain.contract.splitting import SplitRequest
from fedtrain.recipes.data import recurring_ids
from fedtrain.recipes.data.columns import Columns, normalize_name
from fedtrain.recipes.data.record_types import Location, Record
from fedtrain.recipes.splitting.discovery import UnnamedPersonError
from fedtrain.recipes.splitting.layouts import LayoutOptions, read_plainly
from fedtrain.recipes.splitting.readers import ContentReader


class UnnamedIds:
    """It finds none if the person has a column, or if flags are only being tried out."""

    def __init__(
        self, request: SplitRequest, reader: ContentReader, options: LayoutOptions
    ) -> None:
        self._request, self._reader, self._options = request, reader, options
        self._is_needed = options.max_records is None and "patient" not in reader.options.columns

    def read(self, path: Path) -> dict[Location, dict[str, str]]:
        """Each record's IDs, by the normal forms of their columns. Raises DataError."""
        if not self._is_needed:
            return {}
        found: dict[Location, dict[str, str]] = defaultdict(dict)
        spared = set(map(normalize_name, self._list_spared([path])))
        for folded, name in recurring_ids.list_columns(path, self._list_records).items():
            if folded not in spared:
                for location, person in recurring_ids.read_ids(path, self._read_columns, name):
                    found[location][folded] = person
        return dict(found)

    def check(self, list_returning: Callable[[Path], Iterable[tuple[str, str]]]) -> None:
        """Raises UnnamedPersonError. The column is not just adopted, as client_id may name a site.

        Args:
            list_returning: The columns and IDs of a file that an earlier model has learned from
                other records.
        """
        request = self._request
        if request.no_person or not self._is_needed:
            return
        files = list(map(Path, request.held_out_files))
        for group in [[path] for path in files] if request.has_own_ids else [files]:
            column = recurring_ids.find_column(
                group,
                self._list_records,
                self._read_columns,
                spared=self._list_spared(group),
                returning={one for path in group for one in list_returning(path)},
            )
            if column is not None:
                source = group[0] if len(group) == 1 else request.source
                problem = recurring_ids.describe(column, has_earlier=request.earlier is not None)
                raise UnnamedPersonError(f"{source}: {problem}", column)

    def _list_spared(self, files: Iterable[Path]) -> list[str]:
        spared = [self._request.split_by or ""]
        for path in files:
            spared += self._reader.for_file(path).options.columns.values()
        return spared

    def _list_records(self, path: Path) -> Iterator[Record]:
        return self._reader.list_records(path, [])

    def _read_columns(self, path: Path, columns: Columns) -> Iterator[Record]:
        return read_plainly(path, self._options, columns)
