"""Makes entities of the classes that a model predicts, as Transformers' pipeline does."""

import statistics
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from fedtrain.recipes.token_classification.entities import Entity
from fedtrain.recipes.token_classification.windows import Word, WordClass


class Guess(NamedTuple):
    """A word's most likely class."""

    word: Word
    chosen: WordClass
    probability: float


class _Found(NamedTuple):
    entity: Entity
    raw_start: int
    raw_end: int
    probability: float

    @property
    def rank(self) -> tuple[int, float]:
        return self.raw_end - self.raw_start, self.probability


def find_entities(windows: Sequence[Sequence[Guess]]) -> set[Entity]:
    """Return the entities of a text, whose offsets don't count white space.

    Where windows disagree, the longer entity wins, and then the more likely one.
    """
    found = [one for guesses in windows for one in _group_words(guesses)]
    if len(windows) > 1:
        found = _merge_overlapping(found)
    return {one.entity for one in found if one.entity.start < one.entity.end}


def _group_words(guesses: Iterable[Guess]) -> Iterator[_Found]:
    runs: list[list[Guess]] = []
    for guess in guesses:
        if not runs or guess.chosen.begins or guess.chosen.kind != runs[-1][-1].chosen.kind:
            runs.append([])
        runs[-1].append(guess)
    for run in runs:
        first, last, kind = run[0].word, run[-1].word, run[0].chosen.kind
        if kind is not None:
            probability = statistics.fmean(guess.probability for guess in run)
            entity = Entity(first.start, last.end, kind)
            yield _Found(entity, first.raw_start, last.raw_end, probability)


def _merge_overlapping(found: Iterable[_Found]) -> list[_Found]:
    kept: list[_Found] = []
    for one in sorted(found, key=lambda one: one.raw_start):
        if not kept or one.raw_start >= kept[-1].raw_end:
            kept.append(one)
        elif one.rank > kept[-1].rank:
            kept[-1] = one
    return kept
