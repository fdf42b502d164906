"""Turns a record in any format into labeled windows of tokens."""

import dataclasses
import itertools
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from fedtrain.errors import ContractError
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.encoding import (
    IGNORED,
    Encoded,
    Encoder,
    Row,
    Tokenizer,
    describe_tokenizer,
    find_unknown_token,
)
from fedtrain.recipes.data.lists import read_words
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import Location, Record, UnusableRecord, try_record
from fedtrain.recipes.token_classification import conll
from fedtrain.recipes.token_classification.entities import Entity, TaggedText
from fedtrain.recipes.token_classification.spans import flatten_task, read_spans
from fedtrain.recipes.token_classification.tags import Kinds, join_tokens
from fedtrain.recipes.token_classification.windows import (
    Window,
    Word,
    WordClass,
    choose_call,
    count_visible,
    has_split_word,
    split_text,
    tag_words,
)

TAG_COLUMNS = ("tags", "ner_tags", "labels")
SPAN_COLUMNS = ("spans", "entities", "label", "labels")
SPLIT_WORD = "has an entity that begins or ends inside a word or token, and so counts as missed"


class TagEncoder(Encoder):
    """Encodes tagged tokens and texts with spans.

    Args:
        classes: What each of the model's outputs means.
    """

    shapes = (
        *((("tokens", name), ()) for name in TAG_COLUMNS),
        *((("text", name), ()) for name in SPAN_COLUMNS),
    )
    extensions = conll.EXTENSIONS
    has_entities = True

    def __init__(
        self,
        tokenizer: Tokenizer,
        options: DataOptions,
        kinds: Kinds,
        classes: Sequence[WordClass],
    ) -> None:
        self._tokenizer, self._options, self._kinds = tokenizer, options, kinds
        self._call = choose_call(tokenizer, options.max_length)
        self._classes = {meaning: number for number, meaning in enumerate(classes)}
        self.label_names, self.unknown_token = kinds.labels, find_unknown_token(tokenizer)

    def find_label(self, word: str) -> int | None:
        return self._kinds.find_kind(word)

    def describe(self) -> object:
        call, tokenizer = dataclasses.asdict(self._call), describe_tokenizer(self._tokenizer)
        name = "TokenClassification by documents"  # Earlier caches have sentences as people.
        return [name, self._kinds.describe(), list(self._classes), call, tokenizer]

    def rehearse(self) -> None:
        made_up = TaggedText("word " * 2 * self._options.max_length, (Entity(0, 4, 0),))
        if isinstance(problem := try_record(self._tokenize, made_up), UnusableRecord):
            message = f"model.base cannot tokenize a made-up record: {problem}"
            raise ContractError("BadTokenizer", message)

    def read_file(
        self, path: Path, columns: Columns, location: Location, notes: list[str]
    ) -> Iterator[Record] | None:
        return conll.open_conll(path, columns, location, notes, self._kinds.is_tag, self._options)

    def has_sentences(self, path: Path) -> bool:
        columns = Columns(self._options.columns, self.shapes)
        return conll.lacks_person_column(path, columns, self._kinds.is_tag, self._options)

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        return flatten_task(record, self._options.columns.get("spans", "spans"))

    def encode(self, values: Mapping[str, object], columns: Columns) -> Encoded:
        return self._tokenize(self.read_values(values, columns))

    def read_values(self, values: Mapping[str, object], columns: Columns) -> TaggedText:
        """The text and the entities of a record. Raises UnusableRecord."""
        first, others = ("tokens", TAG_COLUMNS) if "tokens" in values else ("text", SPAN_COLUMNS)
        second = next(role for role in others if role in values)
        names = f"column {columns.name(first)}", f"column {columns.name(second)}"
        if first == "text":
            return read_spans(values[first], values[second], self._kinds, names)
        tokens, tags = read_words(values[first], names[0]), read_words(values[second], names[1])
        return join_tokens(tokens, tags, self._kinds, names)

    def _tokenize(self, tagged: TaggedText) -> Encoded:
        visible = count_visible(tagged.text)
        entities = [
            Entity(visible[start], visible[end], kind) for start, end, kind in tagged.entities
        ]
        windows = split_text(tagged.text, visible, self._tokenizer, self._call)
        if not all(window.words for window in windows):
            raise UnusableRecord("the tokenizer finds no token in the text")
        size = self._options.vocabulary_size
        if size is not None and any(max(window.ids) >= size for window in windows):
            raise UnusableRecord("the text has a token that the model does not know")
        return Encoded(
            rows=[self._label(window, entities) for window in windows],
            key=tagged.text,
            content=[tagged.text, str([tuple(entity) for entity in tagged.entities])],
            labels=[entity.kind for entity in entities],
            extra=_pack([entities, *(window.words for window in windows)]),
            remarks=(SPLIT_WORD,) if has_split_word(windows, entities) else (),
        )

    def _label(self, window: Window, entities: Sequence[Entity]) -> Row:
        labels = [IGNORED] * len(window.ids)
        for word, meaning in zip(window.words, tag_words(window.words, entities), strict=True):
            labels[word.token] = self._classes[meaning]
        return Row(window.ids, labels)


def _pack(groups: Sequence[Sequence[Sequence[int]]]) -> list[int]:
    return [n for group in groups for n in (len(group), *itertools.chain.from_iterable(group))]


def unpack_extra(extra: Sequence[int]) -> tuple[list[Entity], list[list[Word]]]:
    """The true entities of an encoded record, and the words of each of its windows."""
    numbers = iter(extra)
    entities = [Entity._make(itertools.islice(numbers, 3)) for _ in range(next(numbers))]
    width = len(Word._fields)
    windows = [[Word._make(itertools.islice(numbers, width)) for _ in range(n)] for n in numbers]
    return entities, windows
