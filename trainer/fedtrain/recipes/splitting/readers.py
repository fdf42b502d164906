"""Reads a file with a recipe's own readers, and gives each record a plain form in JSON."""

import itertools
import json
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.column_report import advise_context
from fedtrain.recipes.data.columns import Columns, normalize_name
from fedtrain.recipes.data.decoding import recognize_encoding
from fedtrain.recipes.data.files import read_file
from fedtrain.recipes.data.record_types import DamagedRecord, Location, Record, UnusableRecord
from fedtrain.recipes.data.values import join_context
from fedtrain.recipes.sft.encoder import ExampleEncoder, advise_columns, read_example
from fedtrain.recipes.sft.formats import flatten_record
from fedtrain.recipes.sft.messages import Turn, write_message
from fedtrain.recipes.sft.unread import warn_of_unread
from fedtrain.recipes.text_classification.encoder import LabeledTextReader
from fedtrain.recipes.token_classification.encoder import TagReader
from fedtrain.recipes.token_classification.tags import Kinds


@dataclass(frozen=True, slots=True)
class Content:
    """What a recipe reads of a record. `values` has it by role, in a form that reads the same."""

    text: str
    values: dict[str, Any]
    labels: Sequence[str] = ()
    answer: str = ""
    size: int = 0
    """The length in UTF-8 of all that a language model reads of it."""
    remarks: Sequence[str] = ()


class ColumnMissingError(DataError):
    """A file lacks a column, and most likely has the columns `names`."""

    names: Sequence[str] = ()


class _NamingColumns(Columns):
    """Remembers the likeliest header, so that an error can say which columns a file has."""

    _header: tuple[tuple[int, ...], Sequence[str]] = ((-1,), ())

    def match(self, names: Sequence[str]) -> dict[str, str] | None:
        wanted = set(map(normalize_name, self._mapping.values()))
        found = super().match(names)
        if found is None:
            named = [name for name in names if name.strip()]
            # A comma in a text also splits a row, which then still has its real separators.
            is_split = set(";\t|").isdisjoint("".join(named))
            rank = len(wanted.intersection(map(normalize_name, named))), len(named) > 1, is_split
            self._header = max(self._header, (rank, named), key=lambda header: header[0])
        return found

    def missing_error(self, location: Location) -> DataError:
        names = ", ".join(repr(name[:40]) for name in self._header[1][:20])
        found = f", but found {names}" if names else ""
        error = ColumnMissingError(
            "ColumnMissing", f"{location}: expected {self.describe()}{found}"
        )
        error.names = self._header[1]
        return error


class Reader(ABC):
    """Reads the records of one recipe, whose labels are those in `labels`."""

    recipe: str
    roles: tuple[str, ...]
    """The keys of `Content.values` whose columns may have other names."""
    has_long_texts = False

    def __init__(
        self, options: DataOptions, labels: Sequence[str] = (), *, multi_label: bool = False
    ) -> None:
        self.options, self.labels, self.multi_label = options, list(labels), multi_label
        self._shapes, self._flatten = self._prepare()
        self.columns = self._make_columns()

    @abstractmethod
    def _prepare(self) -> tuple[Any, Any]:
        """Set up the recipe's reader, and return its shapes and its way to flatten JSON."""

    @abstractmethod
    def read(self, values: Mapping[str, object], unread: Sequence[str]) -> Content:
        """Read a record that also has the `unread` columns.

        Raises UnusableRecord, which is UnknownLabel if a label is missing from `labels`.
        """

    def advise(self, used: Sequence[str], unused: Sequence[str]) -> Iterator[str]:
        """See `Encoder.advise`."""
        return iter(())

    def _open(self, path: Path, columns: Columns, notes: list[str]) -> Iterator[Record] | None:
        return None

    def with_labels(self, labels: Sequence[str], *, multi_label: bool) -> "Reader":
        return type(self)(self.options, labels, multi_label=multi_label)

    def with_options(self, **changes: Any) -> "Reader":
        options = replace(self.options, **changes)
        return type(self)(options, self.labels, multi_label=self.multi_label)

    def _make_columns(self) -> Columns:
        return _NamingColumns(
            self.options.columns,
            self._shapes,
            self._flatten,
            self.options.context,
            has_long_texts=self.has_long_texts,
        )

    def list_records(self, path: Path, notes: list[str]) -> Iterator[Record]:
        """The records of a file. Raises DataError where a training would fail."""
        if self.options.encoding is None and (found := recognize_encoding(path)):
            yield from self.with_options(encoding=found).list_records(path, notes)
            return
        columns = self._make_columns()
        records = self._open(path, columns, notes) or read_file(
            path.parent, path.name, columns, notes, private=False, encoding=self.options.encoding
        )
        for record in records:
            if isinstance(record.values, DamagedRecord):
                raise DataError(record.values.reason, f"{record.location}: {record.values}")
            yield record

    def try_read(self, record: Record) -> Content | UnusableRecord:
        """Raises DataError where a training would fail."""
        values = record.values
        if isinstance(values, UnusableRecord):
            return values
        try:
            unread = self.columns.list_unread(values, record.names)
            content = self.read(join_context(values, self.columns), unread)
        except DamagedRecord as problem:
            raise DataError(problem.reason, f"{record.location}: {problem}") from None
        except UnusableRecord as problem:
            return problem
        if not self.columns.context_roles:
            return content
        # The context keeps its own columns, because new records will have it there.
        parts = {role: values.get(role) for role in (self.roles[0], *self.columns.context_roles)}
        return replace(content, values=content.values | parts)


class ClassificationReader(Reader):
    recipe, roles = "TextClassification", ("text", "label")

    def _prepare(self) -> tuple[Any, Any]:
        self._own = LabeledTextReader(self.options, self.labels, {}, multi_label=self.multi_label)
        return self._own.shapes, self._own.flatten

    def advise(self, used: Sequence[str], unused: Sequence[str]) -> Iterator[str]:
        return advise_context(unused)

    def read(self, values: Mapping[str, object], unread: Sequence[str]) -> Content:
        text, positions = self._own.read_values(values, self.columns)
        labels = sorted(self.labels[position] for position in positions)
        return Content(
            text, {"text": text, "label": labels if self.multi_label else labels[0]}, labels
        )


class TaggingReader(Reader):
    recipe, roles = "TokenClassification", ("text", "spans")

    def _prepare(self) -> tuple[Any, Any]:
        self._own = TagReader(self.options, Kinds(self.labels, {}))
        return self._own.shapes, self._own.flatten

    def _open(self, path: Path, columns: Columns, notes: list[str]) -> Iterator[Record] | None:
        return self._own.read_file(path, columns, Location(path.name), notes)

    def read(self, values: Mapping[str, object], unread: Sequence[str]) -> Content:
        tagged = self._own.read_values(values, self.columns)
        spans = [
            {"start": start, "end": end, "label": self.labels[kind], "text": tagged.text[start:end]}
            for start, end, kind in tagged.entities
        ]
        labels = sorted({self.labels[entity.kind] for entity in tagged.entities})
        return Content(tagged.text, {"text": tagged.text, "spans": spans}, labels)


class GenerationReader(Reader):
    recipe = "SFT"
    roles: tuple[str, ...] = ("prompt", "completion")

    def _prepare(self) -> tuple[Any, Any]:
        shapes = [shape for shape in ExampleEncoder.shapes if "text" not in shape[0]]
        return shapes, partial(flatten_record, self.options)

    def advise(self, used: Sequence[str], unused: Sequence[str]) -> Iterator[str]:
        return advise_columns(self.options, used, unused)

    def read(self, values: Mapping[str, object], unread: Sequence[str]) -> Content:
        turns = read_example(values, self.columns, unread, self.options)
        assert not isinstance(turns, str), "no shape has plain text"
        asked = list(itertools.takewhile(lambda turn: not turn.learned, turns))
        plain: dict[str, Any]
        if values.keys() & {"messages", "conversations"}:
            plain = {"messages": list(map(_write_turn, turns))}
        elif asked:
            answers = _write_turns(turns[len(asked) :], "assistant")
            plain = {"prompt": _write_turns(asked, "user"), "completion": answers}
        else:
            raise UnusableRecord("the conversation begins with an answer")
        if turns[0].tools:
            plain["tools"] = json.loads(turns[0].tools)
        said = [_join_parts(turn) for turn in turns]
        # Many conversations open alike, so only the whole prompt of the last answer makes a copy.
        last = max(at for at, turn in enumerate(turns) if turn.learned)
        # `maxNewTokens` follows from the answers, and must leave room for any call.
        calls = [_join_parts(turn) for turn in turns if turn.learned and turn.calls]
        return Content(
            "\n".join(said[:last] or said),
            plain,
            answer=max([said[-1], *calls], key=len),
            size=len("".join([turns[0].tools, *said]).encode()),
            remarks=warn_of_unread(turns, unread),
        )


class PlainTextReader(GenerationReader):
    roles, has_long_texts = ("text",), True

    def _prepare(self) -> tuple[Any, Any]:
        return [(("text",), ())], partial(flatten_record, self.options)

    def read(self, values: Mapping[str, object], unread: Sequence[str]) -> Content:
        text = read_example(values, self.columns, unread, self.options)
        assert isinstance(text, str), "the only shape has plain text"
        remarks = warn_of_unread(text, unread)
        return Content(text, {"text": text}, size=len(text.encode()), remarks=remarks)


def _join_parts(turn: Turn) -> str:
    calls = [json.dumps(write_message(turn)["tool_calls"])] if turn.calls else []
    return "".join([turn.reasoning, turn.content, *calls])


def _write_turns(turns: Sequence[Turn], usual_role: str) -> object:
    if [turn.role for turn in turns] == [usual_role] and turns[0].is_plain:
        return turns[0].content
    return list(map(_write_turn, turns))


def _write_turn(turn: Turn) -> dict[str, Any]:
    is_marked = turn.role == "assistant" and not turn.learned
    return write_message(turn) | ({"weight": 0} if is_marked else {})
