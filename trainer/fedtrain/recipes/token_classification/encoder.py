"""Turns a record in any format into labeled windows of tokens."""

import dataclasses
import itertools
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from fedtrain.errors import ContractError
from fedtrain.recipes.data.columns import Columns, Shape
from fedtrain.recipes.data.encoding import (
    IGNORED,
    Encoded,
    Encoder,
    Row,
    Tokenizer,
    describe_tokenizer,
    find_unknown_token,
)
from fedtrain.recipes.data.exports import warn_of_old_reading
from fedtrain.recipes.data.lists import read_words
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import Location, Record, UnusableRecord, try_record
from fedtrain.recipes.token_classification import conll
from fedtrain.recipes.token_classification.entities import Entity, TaggedText
from fedtrain.recipes.token_classification.span_exports import (
    SPAN_COLUMNS,
    TAG_COLUMNS,
    SpanExports,
)
from fedtrain.recipes.token_classification.spans import read_spans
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

SPLIT_WORD = "has an entity that begins or ends inside a word or token, and so counts as missed"


class TagReader:
    """Reads the text and the entities of a record, for which it needs no tokenizer."""

    shapes: Sequence[Shape] = (
        *((("tokens", name), ()) for name in TAG_COLUMNS),
        *((("text", name), ()) for name in SPAN_COLUMNS),
    )
    extensions: Sequence[str] = conll.EXTENSIONS
    unread_formats = "brat, and Argilla's spans unless columns.spans is QUESTION.responses"

    def __init__(self, options: DataOptions, kinds: Kinds) -> None:
        self._options, self._kinds, self._exports = options, kinds, SpanExports(options)

    def read_file(
        self, path: Path, columns: Columns, location: Location, notes: list[str]
    ) -> Iterator[Record] | None:
        return conll.open_conll(path, columns, location, notes, self._kinds.is_tag, self._options)

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        return self._exports.flatten(record)

    def read_values(self, values: Mapping[str, object], columns: Columns) -> TaggedText:
        """Raises UnusableRecord, such as LeftOut, or UnknownLabel with the name of a new kind."""
        return self._read(values, columns, self._options.began_before_0_4)

    def _read(self, values: Mapping[str, object], columns: Columns, old: bool) -> TaggedText:
        first, others = ("tokens", TAG_COLUMNS) if "tokens" in values else ("text", SPAN_COLUMNS)
        second = next(role for role in others if role in values)
        names = f"column {columns.name(first)}", f"column {columns.name(second)}"
        if first == "text":
            return read_spans(values[first], values[second], self._kinds, names, old=old)
        tokens, tags = read_words(values[first], names[0]), read_words(values[second], names[1])
        return join_tokens(tokens, tags, self._kinds, names, old=old)


class TagEncoder(TagReader, Encoder):
    """Encodes tagged tokens and texts with spans.

    Args:
        classes: What each of the model's outputs means.
    """

    has_entities = True

    def __init__(
        self,
        tokenizer: Tokenizer,
        options: DataOptions,
        kinds: Kinds,
        classes: Sequence[WordClass],
    ) -> None:
        super().__init__(options, kinds)
        self._tokenizer = tokenizer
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

    def has_sentences(self, path: Path) -> bool:
        columns = Columns(self._options.columns, self.shapes)
        return conll.lacks_person_column(path, columns, self._kinds.is_tag, self._options)

    def encode(self, values: Mapping[str, object], columns: Columns) -> Encoded:
        tagged = self.read_values(values, columns)
        encoded = self._tokenize(tagged)
        if not self._options.began_before_0_4:
            return encoded
        now = try_record(self._read, values, columns, False)
        difference = "find other entities in it"
        if isinstance(now, TaggedText) and now.text != tagged.text:
            difference = "not put a space after each of its tokens"
        warnings = warn_of_old_reading(tagged, now, difference)
        return dataclasses.replace(encoded, remarks=[*encoded.remarks, *warnings])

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
