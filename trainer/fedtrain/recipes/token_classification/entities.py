"""A text with its entities, which is what a record is in every format."""

import itertools
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from fedtrain.recipes.data.record_types import UnusableRecord

OUTSIDE = "O"
"""The tag of a token that is part of no entity."""


class Entity(NamedTuple):
    """The characters `start` to `end`, exclusive; `kind` is an index into `recipe.labels`."""

    start: int
    end: int
    kind: int


@dataclass(frozen=True, slots=True)
class TaggedText:
    """A text in NFC with Unix line ends, and its entities, which are in order and don't overlap."""

    text: str
    entities: tuple[Entity, ...]


def order_entities(entities: Iterable[Entity]) -> tuple[Entity, ...]:
    """Sort entities and drop exact repeats. Raises UnusableRecord if two overlap."""
    ordered = sorted(set(entities))
    if any(second.start < first.end for first, second in itertools.pairwise(ordered)):
        raise UnusableRecord(
            "two spans overlap, but a token can have only one label; remove one of them, or map "
            "its label to O in labelMap"
        )
    return tuple(ordered)
