"""Finds the spans that an annotator marked, in the exports of annotation tools."""

from fedtrain.recipes.data.columns import TableRow
from fedtrain.recipes.data.exports import (
    NOT_ANNOTATED,
    VALUE,
    Exports,
    Members,
    parse_cell,
    unpack_task,
)
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import LeftOut
from fedtrain.recipes.token_classification.spans import OFFSET, START, UNIT, UNIT_COLUMN

TAG_COLUMNS = ("tags", "ner_tags", "labels")
SPAN_COLUMNS = ("spans", "entities", "label", "labels")


class SpanExports(Exports):
    """A text has no entities only if no column has anything like a span."""

    def __init__(self, options: DataOptions) -> None:
        super().__init__(options, "spans", SPAN_COLUMNS)
        self._named = options.columns.keys() - {"patient"}

    def flatten(self, record: Members) -> Members:
        has_tags = "tokens" in record and bool({"tags", "ner tags", "labels"} & record.keys())
        if self._named & {"tokens", "tags"} or (has_tags and not self._named):
            return self.unpack_simply(record)
        flat = super().flatten(record)
        if UNIT_COLUMN in flat:
            flat = dict(flat)
            unit = flat.pop(UNIT_COLUMN)
            for name in self.find_own(flat):
                value = flat[name]
                both = value if isinstance(value, dict) and VALUE in value else {VALUE: value}
                flat[name] = both | {UNIT: unit}
        return flat

    def unpack_simply(self, record: Members) -> Members:
        """The columns of a record, without asking what its annotator meant."""
        if (data := unpack_task(record)) is not None:
            return data | {self.names[0]: record["annotations"] or LeftOut(NOT_ANNOTATED)}
        if "annotation id" in record and not isinstance(record, TableRow):
            return {"label" if self.names[0] == "spans" else self.names[0]: [], **record}
        return record

    def read_task(self, record: Members) -> object:
        # The imported data may have spans too, but the annotations are newer.
        return record.pop("annotations") or LeftOut(NOT_ANNOTATED)

    def read_controls(self, record: Members) -> object:
        found: list[object] = []
        for name in self.list_others(record):
            if regions := list(filter(_is_region, _list_items(record[name]))):
                found += regions
                del record[name]
        if found:
            return found
        # In a real export, which has a lead time, any other spans were imported with the text.
        own = self.find_own(record) if self.is_named or "lead time" not in record else []
        return self._read_first(record, own)

    def read_accepted(self, record: Members) -> object:
        record.pop("tokens", None)  # They have offsets too.
        own = [name for name in self.find_own(record) if self.is_named or name != "label"]
        spans = parse_cell(self._read_first(record, own))
        if not isinstance(spans, list):
            return spans
        return [span for span in spans if not _is_rejected(span)]

    def _read_first(self, record: Members, names: list[str]) -> object:
        for name in names:
            if parse_cell(record[name]) not in (None, "", []):
                return record.pop(name)
        if any(_is_span(one) for n in self.list_others(record) for one in _list_items(record[n])):
            raise self.ask_for_name("is empty or missing, but another column has spans")
        return []


def _list_items(value: object) -> list[object]:
    return items if isinstance(items := parse_cell(value), list) else []


def _is_region(item: object) -> bool:
    """Tell Label Studio's spans from the choices and comments that repeat their offsets."""
    return isinstance(item, dict) and "start" in item and any(n.endswith("labels") for n in item)


def _is_span(item: object) -> bool:
    if isinstance(item, list) and len(item) == 3:
        return all(isinstance(one, str) and OFFSET.fullmatch(one) for one in item[:2])
    return isinstance(item, dict) and any(key in item for key in START)


def _is_rejected(span: object) -> bool:
    return isinstance(span, dict) and span.get("answer") in ("reject", "ignore")
