"""The labels of a recipe and the maps to them, with the checks that are too expensive for CEL."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated

from pydantic import Field, TypeAdapter

from fedoperator.api.base import ATOMIC
from fedtrain.contract import RECIPE_OPTIONS, merge_label_maps, normalize_label

LABELS_LIMIT = 2000
"""Largest number of labels, and of entries in a map."""

LABEL_LENGTH = 256

SIZE_LIMIT = 56 * 1024
"""Largest size of the arguments with a participant's labels and map, in bytes of JSON. They have to
fit into an offer to a site."""

Label = Annotated[str, Field(min_length=1, max_length=LABEL_LENGTH, title="text")]
# Not a set, because the API server ignores the order of a set, and a label's position is its id.
Labels = Annotated[list[Label], Field(min_length=1, max_length=LABELS_LIMIT)]
LabelMap = Annotated[dict[str, Label], Field(max_length=LABELS_LIMIT, json_schema_extra=ATOMIC)]


_LABELS: TypeAdapter[list[str]] = TypeAdapter(Labels)


def validate_labels(labels: list[str]) -> None:
    """Raise ValueError unless the schema of spec.recipe would accept the labels."""
    _LABELS.validate_python(labels)


def _quote(text: str) -> str:
    return json.dumps(text if len(text) <= 60 else f"{text[:57]}...", ensure_ascii=False)


def check_words(words: Sequence[str]) -> Iterator[str]:
    """Why labels, or the words of a map, cannot be told apart."""
    first: dict[str, str] = {}
    for word in words:
        key = normalize_label(word)
        if not key:
            yield f"{_quote(word)} is blank; remove it"
        elif len(word) > LABEL_LENGTH:
            yield f"{_quote(word)} is too long; use at most {LABEL_LENGTH} characters"
        elif key in first:
            same = "since case and surrounding space are ignored"
            yield f"{_quote(word)} repeats {_quote(first[key])}, {same}; remove one of them"
        first.setdefault(key, word)


def check_label_map(label_map: Mapping[str, str], targets: Sequence[str]) -> Iterator[str]:
    """Why a map does not lead from distinct words to `targets`."""
    yield from check_words(list(label_map))
    known = set(map(normalize_label, targets))
    for word, label in label_map.items():
        if normalize_label(label) not in known:
            remedy = "map each word in the data to one of the recipe's labels"
            yield f"{_quote(word)} is mapped to {_quote(label)}, which is not a label; {remedy}"


def keep_usable(label_map: Mapping[str, str], targets: Sequence[str]) -> dict[str, str]:
    """The entries of a map to which `check_label_map` would not object."""
    known = set(map(normalize_label, targets))
    return {
        word: label
        for word, label in merge_label_maps(label_map).items()
        if normalize_label(label) in known and not any(check_words([word]))
    }


def check_size(labels: Sequence[str], label_map: Mapping[str, str]) -> Iterator[str]:
    """Why labels and a map are too large to travel as arguments."""
    words = RECIPE_OPTIONS["labels"].write(labels) + RECIPE_OPTIONS["labelMap"].write(label_map)
    if (size := len(json.dumps(words, separators=(",", ":")))) > SIZE_LIMIT:
        yield (
            f"the labels and their map take {size} bytes as JSON; the limit is {SIZE_LIMIT}, so "
            "use fewer or shorter labels"
        )
