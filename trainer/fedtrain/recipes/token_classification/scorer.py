"""Finds a record's entities, of which one is right if its start, its end and its kind are."""

import statistics
import unicodedata
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

from fedtrain.contract import LabelCounts
from fedtrain.recipes.token_classification.encoder import unpack_extra
from fedtrain.recipes.token_classification.entities import Entity
from fedtrain.recipes.token_classification.objective import TagObjective, compute_cross_entropy
from fedtrain.recipes.token_classification.settings import TaggerSettings
from fedtrain.recipes.token_classification.windows import Word, WordClass
from fedtrain.recipes.training.batches import Batch, Record
from fedtrain.recipes.training.loaded_model import LoadedModel
from fedtrain.recipes.training.scorer import Case, Scorer, Totals


class _Tagger(LoadedModel[TaggerSettings], Protocol):
    objective: TagObjective
    classes: Sequence[WordClass]


class EntityScorer(Scorer):
    """`loss` is the mean over all labeled tokens."""

    recipe: _Tagger

    def predict(self, batch: Batch) -> Sequence[Any]:
        """For each window, its loss, and each token's most likely class and its probability."""
        logits = self.recipe.objective.compute_logits(self.recipe.model, batch)
        probabilities, classes = logits.softmax(dim=2).max(dim=2)
        losses = compute_cross_entropy(logits, batch).double().sum(dim=1)
        return list(zip(losses.tolist(), classes.tolist(), probabilities.tolist(), strict=True))

    def count(self, totals: Totals, record: Record, outputs: Sequence[Any]) -> None:
        entities, windows = unpack_extra(record["extra"])
        for words, (loss, *_) in zip(windows, outputs, strict=True):
            totals["loss"] += loss
            totals["tokens"] += len(words)
        truth, guess = set(entities), self._choose_entities(record, outputs)
        totals.count_labels(
            found=(entity.kind for entity in truth & guess),
            invented=(entity.kind for entity in guess - truth),
            missed=(entity.kind for entity in truth - guess),
        )

    def summarize(self, totals: Totals, samples: int) -> dict[str, Any]:
        labels = self.recipe.settings.label_names
        counts = LabelCounts(
            labels=labels, **totals.list_label_counts(len(labels)), kind="entities"
        )
        return {"loss": totals["loss"] / max(1, totals["tokens"]), "counts": counts}

    def describe(self, case: Case, record: Record, outputs: Sequence[Any]) -> Sequence[object]:
        text = case.values.get("text")
        if "tokens" in case.values or not isinstance(text, str):
            text = case.asked.key
        visible, entities = _count_composed(text), []
        for entity in sorted(self._choose_entities(record, outputs)):
            start, end = bisect_right(visible, entity.start) - 1, bisect_left(visible, entity.end)
            label = self.recipe.settings.labels[entity.kind]
            entities.append({"start": start, "end": end, "label": label, "text": text[start:end]})
        return [entities]

    def _choose_entities(self, record: Record, outputs: Sequence[Any]) -> set[Entity]:
        """The entities that `predict` has found in the windows of a record."""
        meanings, guesses = self.recipe.classes, []
        _, windows = unpack_extra(record["extra"])
        for words, (_, classes, chances) in zip(windows, outputs, strict=True):
            guesses.append([Guess(w, meanings[classes[w.token]], chances[w.token]) for w in words])
        return find_entities(guesses)


def _count_composed(text: str) -> list[float]:
    """`count_visible` of the composed text that the model reads, at the positions of the file's
    own text. A position inside a composed character gets a number between two whole ones."""
    counts: list[float] = [0]
    before, cluster = 0, ""
    for character in text:
        composed = unicodedata.normalize("NFC", cluster + character)
        if unicodedata.combining(character) or len(composed) <= len(cluster):
            counts[-1] -= 0.5
            cluster = composed
        else:
            before, cluster = int(counts[-1]), unicodedata.normalize("NFC", character)
        counts.append(before + sum(not one.isspace() for one in cluster))
    return counts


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

    It makes them of the predicted classes as Transformers' pipeline does.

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
