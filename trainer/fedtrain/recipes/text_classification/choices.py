"""Finds the labels that an annotator chose, in the exports of annotation tools."""

from collections.abc import Callable

from fedtrain.recipes.data.columns import TableRow, normalize_name
from fedtrain.recipes.data.exports import (
    NOT_ANNOTATED,
    SKIPPED,
    Exports,
    Members,
    agree,
    is_cancelled,
    parse_cell,
    pick_annotation,
    unpack_task,
)
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import LeftOut, UnusableRecord

LABEL_COLUMNS = ("label", "labels", "category")
_CONTROLS = ("choices", "taxonomy")
_EMPTY: tuple[object, ...] = (None, "", [])


class ChoiceExports(Exports):
    """`is_label` tells which of several controls has the labels, if the manifest names none."""

    def __init__(self, options: DataOptions, is_label: Callable[[str], bool]) -> None:
        super().__init__(options, "label", LABEL_COLUMNS)
        self._is_label = is_label

    def flatten(self, record: Members) -> Members:
        own = self.find_own(record)
        if own and unpack_task(record):  # The labels are outside of the annotations.
            return record
        flat = super().flatten(record)
        is_doccano = isinstance(record, TableRow) and {"id", "comments"} <= record.keys()
        return flat | {own[0]: []} if is_doccano and own and flat.get(own[0]) == "" else flat

    def read_task(self, record: Members) -> object:
        annotations = record.pop("annotations")
        if not annotations:
            raise LeftOut(NOT_ANNOTATED)
        submitted = [one for one in _list_objects(annotations) if not is_cancelled(one)]
        if not submitted:
            raise LeftOut(SKIPPED)
        return agree([self._read_annotation(annotation) for annotation in submitted])

    def _read_annotation(self, annotation: Members) -> object:
        controls: Members = {}
        for result in _list_objects(annotation.get("result")):
            value = result.get("value")
            # With offsets, the choice is about a span and not about the text.
            if result.get("type") in _CONTROLS and isinstance(value, dict) and "start" not in value:
                controls[normalize_name(str(result.get("from name")))] = _read_choices(value)
        name = self._choose(controls)
        return [] if name is None else controls[name]

    def read_controls(self, record: Members) -> object:
        names, keys = self.list_others(record), list(record)
        if "id" in record and "annotator" in record and not isinstance(record, TableRow):
            # JSON-MIN has the task's own data first, and leaves out a control without a choice.
            between = keys[keys.index("id") : keys.index("annotator")] or keys
            controls = [name for name in names if name in between]
            # A label that was imported with the task counts only if it is named, or the only one.
            is_replaced = not self.is_named and any(record[n] not in _EMPTY for n in controls)
            kept = controls if is_replaced else [*controls, *self.names]
            names = [name for name in names if name in kept]
        values: Members = {name: _read_choices(parse_cell(record[name])) for name in names}
        # A table's cell may have several labels with separators, which a list would hide.
        values |= {name: record[name] for name in names if values[name] is None}
        name = self._choose(values)
        if name is None:
            return []
        del record[name]
        return [] if values[name] in (None, "") else values[name]

    def read_accepted(self, record: Members) -> object:
        if "accept" in record and not (self.is_named and self.find_own(record)):
            return parse_cell(record.pop("accept"))
        if own := self.find_own(record):
            return record.pop(own[0])
        raise self.ask_for_name("is missing, and so is Prodigy's column accept")

    def _choose(self, controls: Members) -> str | None:
        """The name of the control that has the labels, or None if the annotator chose nothing."""
        own = self.find_own(controls)[:1]
        if own and self.is_named:
            return own[0]
        fitting = [name for name, value in controls.items() if self._has_label(value)]
        if self.is_named:
            if fitting:
                raise self.ask_for_name("is missing, but another control or column has labels")
            return None
        filled = [name for name, value in controls.items() if value not in _EMPTY]
        found = own + fitting or filled
        if any(controls[name] != controls[found[0]] for name in found):
            raise self.ask_for_name("could be one of several controls or columns")
        return found[0] if found else None

    def _has_label(self, value: object) -> bool:
        words = value if isinstance(value, list) else [value]
        return any(isinstance(word, str) and self._is_label(word) for word in words)


def _list_objects(value: object) -> list[Members]:
    if not isinstance(value, list) or not all(isinstance(one, dict) for one in value):
        raise UnusableRecord("has annotations or results that are not lists of objects")
    return value


def _read_choices(value: object) -> list[object] | None:
    """The labels in Label Studio's value of a control, or None for any other value."""
    if isinstance(value, list) and len(value) == 1:
        value = value[0]
    if not isinstance(value, dict) or "start" in value:
        return None
    chosen = value.get("choices", value.get("taxonomy"))
    if not isinstance(chosen, list):
        return None
    # A nested choice is a path, which ends at the label.
    return sorted((one[-1] if isinstance(one, list) and one else one for one in chosen), key=str)


def pick_labels(value: object, what: str) -> object:
    """A cell or a list with the labels in a column of a flattened record."""
    value = pick_annotation(value, what)
    chosen = _read_choices(parse_cell(value))
    return value if chosen is None else chosen
