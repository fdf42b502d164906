"""One pass over a group of files, which writes the tokens and the person of each usable record."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedtrain.contract import VERSION
from fedtrain.errors import DataError
from fedtrain.recipes.data import people
from fedtrain.recipes.data.cache import write_tokens
from fedtrain.recipes.data.column_report import MAX_NAMES, ColumnReport
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.content_report import ContentReport, join_first
from fedtrain.recipes.data.counts import Counts
from fedtrain.recipes.data.encoding import Encoded, Encoder
from fedtrain.recipes.data.files import read_file
from fedtrain.recipes.data.holdout import is_held_out
from fedtrain.recipes.data.labels import UnknownLabels
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import (
    DamagedRecord,
    Document,
    LeftOut,
    Location,
    Record,
    UnusableRecord,
    try_record,
)
from fedtrain.recipes.data.values import join_context, read_text

FILES, TEST_FILES = "recipe.data.files", "recipe.data.testFiles"
MAX_NOTES = 10

Log = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class _Encoded:
    record: Encoded
    person: str | None
    is_held_out: bool


class TokenizePass:
    def __init__(self, folder: Path, options: DataOptions, encoder: Encoder) -> None:
        self._folder, self._options, self._encoder = folder, options, encoder
        self._columns = Columns(
            options.columns,
            encoder.shapes,
            encoder.flatten,
            options.context,
            unread=encoder.unread_formats,
            has_long_texts=encoder.has_long_texts,
        )

    def describe(self) -> str:
        """Return everything besides the files that decides the result."""
        chosen = vars(self._options) | {"columns": dict(self._options.columns), "files": None}
        return json.dumps([VERSION, chosen, self._encoder.describe()], sort_keys=True)

    def write(
        self, entry: Path, source: str, names: Sequence[str], tell_owner: Log
    ) -> tuple[int, list[str], list[str]]:
        """Write the splits `kept` and `held` into `entry`.

        Returns the number of skipped records, the lines for the log, and those that only the owner
        of the data may see. Before an error about the records, `tell_owner` gets its details.
        `source` is the field that matched the files `names`.
        """
        options, counts, notes = self._options, Counts(source, len(names)), list[str]()
        known, unknown, quoting = people.People(names), UnknownLabels(), Counts(source, len(names))
        report = ColumnReport(self._columns, self._encoder.advise, for_owner=options.for_owner)
        contents, only_left_out = ContentReport(source, self._encoder), dict[str, bool]()
        with write_tokens(entry / "kept") as keep, write_tokens(entry / "held") as hold_out:
            for name in names:
                for record in self._read(name, notes):
                    report.add(record)
                    found = self._try_to_encode(record)
                    is_left_out = isinstance(found, LeftOut)
                    only_left_out[name] = is_left_out and only_left_out.get(name, True)
                    if isinstance(found, UnusableRecord):
                        counts.skip(record.location, found)
                        unknown.add(found)
                        if not is_left_out and not isinstance(record.values, UnusableRecord):
                            try_record(contents.add_skipped, record.values)
                        continue
                    person = people.UNKNOWN
                    if found.person is not None:
                        person = known.number_by_id(found.person)
                    elif record.document is not None:
                        person = known.number_by_document(record.document, name)
                    elif options.one_record_per_patient:
                        person = known.number_by_content(
                            found.record.content, name, record.location.file
                        )
                    # All windows of a text have its person, and are on its side of the split.
                    for window in found.record.list_windows():
                        (hold_out if found.is_held_out else keep)(window, person)
                    contents.add(found.record, record.location)
                    counts.add(found.record)
                    if len(quoting.remarks) < MAX_NAMES:
                        quoting.remark(record.location, found.record.owner_remarks)
                    counts.remark(record.location, found.record.remarks)
                    if found.is_held_out or source == TEST_FILES:
                        counts.remark(record.location, found.record.test_remarks)
                    counts.held_out += found.is_held_out
        lost = contents.list_lost(unknown.guess_meanings(self._encoder.label_names))
        empty = [name for name, is_empty in only_left_out.items() if is_empty]
        losses = [f"{source}: {loss}" for loss in _find_losses(unknown, lost, empty)]
        quotes = [*unknown.describe(), *quoting.list_causes(quoting.remarks)[:MAX_NOTES]]
        if lost:
            quotes.append(f"warning: {source}: only skipped records have {join_first(lost)}")
        lines = [*counts.describe(options.max_length), *report.describe(), *contents.describe()]
        if not options.private:  # With a budget, one record would decide whether the task fails.
            try:
                counts.check()
                if losses and not options.began_before_0_4:
                    raise DataError("UnusableRecords", losses[0])
            except DataError:
                for line in [*lines, *quotes]:
                    tell_owner(line)
                raise
        lines += [*(f"warning: {loss}" for loss in losses), *notes[:MAX_NOTES]]
        if len(notes) > MAX_NOTES:
            lines.append(f"and {len(notes) - MAX_NOTES} more notes like these")
        if options.for_owner and options.counts_without_ids:
            lines += report.warn_of_unused_ids()
        if options.hold_out and not counts.held_out:
            lines.append("recipe.data.holdOut: no record was held out; raise it to evaluate")
        return counts.skipped.total(), lines, quotes

    def _read(self, name: str, notes: list[str]) -> Iterator[Record]:
        folder, columns = self._folder, self._columns
        own = self._encoder.read_file(folder / name, columns, Location(name), notes)
        return own or read_file(
            folder,
            name,
            columns,
            notes,
            private=self._options.private,
            encoding=self._options.encoding,
            began_before_0_4=self._options.began_before_0_4,
        )

    def _try_to_encode(self, record: Record) -> _Encoded | UnusableRecord:
        values = record.values
        if isinstance(values, DamagedRecord) and not self._options.private:
            raise DataError(values.reason, f"{record.location}: {values}")
        if isinstance(values, UnusableRecord):
            return values
        if self._options.private:
            return try_record(self._encode, values, record.document)
        try:
            return self._encode(values, record.document)
        except DamagedRecord as problem:
            raise DataError(problem.reason, f"{record.location}: {problem}") from None
        except UnusableRecord as problem:
            return problem

    def _encode(self, values: Mapping[str, object], document: Document | None) -> _Encoded:
        record = self._encoder.encode(join_context(values, self._columns), self._columns)
        person, share = self._read_person(values), self._options.hold_out
        key = record.key if document is None else document.digest
        return _Encoded(record, person, bool(share) and is_held_out(key, person, share))

    def _read_person(self, values: Mapping[str, object]) -> str | None:
        """Return the id in the named column or else in `patient`, or None without such a column."""
        options, column = self._options, f"column {self._columns.name('patient')}"
        if "patient" not in values:
            return None
        if not (options.private or options.hold_out or "patient" in options.columns):
            found = try_record(read_text, values["patient"], column)  # only to count the people
            return found if isinstance(found, str) else None
        person = read_text(values["patient"], column)
        # Such a record may be anybody's, and would give that person a second share of a step.
        if options.private and people.is_placeholder(person):
            raise UnusableRecord(f"{column} has a placeholder instead of an id")
        return person


def _find_losses(
    unknown: UnknownLabels, lost: Sequence[str], empty: Sequence[str]
) -> Iterator[str]:
    """Why the skipped records are not random damage, however few they are.

    These become errors, which reach the coordinator, so they name no label.

    Args:
        lost: The labels that only skipped records have.
        empty: The files of which all records were left out.
    """
    if repeated := unknown.count_repeated():
        yield (
            f"{repeated} records have an unknown label that recurs; add it to recipe.labels, map "
            "it in recipe.data.labelMap, or remove the records"
        )
    if lost:
        labels = "1 label" if len(lost) == 1 else f"{len(lost)} labels"
        yield f"skipping leaves {labels} without any record; correct or remove the skipped records"
    if empty:
        yield f"all records of {join_first(empty)} are rejected or not annotated; remove such files"
