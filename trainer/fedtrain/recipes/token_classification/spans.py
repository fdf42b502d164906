"""Reads texts with character spans, as doccano, Label Studio, spaCy and Prodigy write them."""

import re
from collections.abc import Mapping

from fedtrain.recipes.data.columns import normalize_name
from fedtrain.recipes.data.lists import parse_list
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.token_classification.entities import Entity, TaggedText, order_entities
from fedtrain.recipes.token_classification.offsets import Span, locate_spans
from fedtrain.recipes.token_classification.tags import Kinds

# The keys of a span, which the readers have folded.
START, END = ("start", "start offset", "begin"), ("end", "end offset")
LABEL = ("label", "labels", "type", "tag", "entity", "entity group")
OFFSET = re.compile(r"\s*(-?[0-9]{1,18})(?:\.0+)?\s*")


def flatten_task(record: dict[str, object], spans: str) -> dict[str, object]:
    """Put the data of a Label Studio task beside its annotations, which get the name `spans`."""
    # If `recipe.data.columns` has a name such as data.text, the keys of the data arrive that way.
    dotted = {key: value for key, value in record.items() if key.startswith("data.")}
    data = record.get("data") or {key[len("data.") :]: one for key, one in dotted.items()} | dotted
    if data and isinstance(data, dict) and "annotations" in record:
        # The imported data may have columns with these names, but the annotations are newer.
        return {
            **data,
            normalize_name(spans): record["annotations"] or UnusableRecord("is not annotated yet"),
        }
    if "annotation id" in record:  # JSON-MIN leaves out the key of a text without entities.
        return {"label" if spans == "spans" else normalize_name(spans): [], **record}
    return record


def read_spans(raw: object, value: object, kinds: Kinds, names: tuple[str, str]) -> TaggedText:
    """Return the text `raw` with the spans in `value`; `names` describe the two in errors."""
    text = read_text(raw, names[0])
    is_cell = isinstance(value, str)
    if isinstance(value, UnusableRecord):
        raise UnusableRecord(f"{names[1]} {value}")
    if isinstance(value, str):
        value = parse_list(value) if value.strip() else []
    if not isinstance(value, list):
        raise UnusableRecord(f"{names[1]} is not a list of spans; write [] for a text without any")

    def read(items: list[object]) -> tuple[Entity, ...]:
        labeled = [pair for item in items for pair in _read_span(item, kinds, names[1])]
        spans = [span for span, _ in labeled]
        ranges = locate_spans(raw if isinstance(raw, str) else text, spans, is_cell=is_cell)
        return order_entities(
            Entity(*where, kind) for where, (_, kind) in zip(ranges, labeled, strict=True)
        )

    versions = set(map(read, _list_annotations(value)))
    if not versions:
        raise UnusableRecord("the task was skipped in Label Studio")
    if len(versions) > 1:
        raise UnusableRecord("the task has annotations that disagree; keep one of them")
    return TaggedText(text, versions.pop())


def _list_annotations(items: list[object]) -> list[list[object]]:
    """Return the spans of each annotation of a Label Studio task, or else just `items`."""
    annotations = [item for item in items if isinstance(item, dict) and "result" in item]
    if not annotations or len(annotations) < len(items):
        return [items]
    found = []
    for annotation in annotations:
        results = annotation["result"]
        if not isinstance(results, list) or not all(isinstance(one, dict) for one in results):
            raise UnusableRecord("the result of an annotation is not a list of objects")
        if annotation.get("was cancelled") not in (True, "true"):
            found.append([one.get("value") for one in results if _is_region(one)])
    return found


def _is_region(result: Mapping[str, object]) -> bool:
    """Tell spans from relations, choices and comments, which may repeat a span's offsets."""
    kind = result.get("type", "labels")
    return isinstance(kind, str) and kind.endswith("labels")


def _read_span(item: object, kinds: Kinds, what: str) -> list[tuple[Span, int]]:
    """Return a span with each of its kinds, of which it has none if they are mapped to O."""
    quote: object = None
    if isinstance(item, list) and len(item) == 3:
        start, end, label = item
    elif isinstance(item, dict):
        start, end, label = (_pick(item, keys) for keys in (START, END, LABEL))
        quote = item.get("text")
    else:
        raise UnusableRecord(f"{what} has an item that is not a span, such as [0, 6, label]")
    where = f"a span in {what}"
    own = read_text(quote, f"the text of {where}", required=False) or None
    span = Span(_read_offset(start, where), _read_offset(end, where), own)
    words = label if isinstance(label, list) and label else [label]
    tags = (kinds.read_tag(read_text(word, f"the label of {where}"), what) for word in words)
    return [(span, tag.kind) for tag in tags if tag.kind is not None]


def _pick(item: Mapping[str, object], keys: tuple[str, ...]) -> object:
    return next((item[key] for key in keys if item.get(key) is not None), None)


def _read_offset(value: object, where: str) -> int:
    number = OFFSET.fullmatch(value) if isinstance(value, str) else None
    if number is None:
        raise UnusableRecord(f"{where} has no whole numbers as its start and end")
    return int(number[1])
