"""Splits a text into overlapping windows of tokens, and labels them.

The windows, and the words within each, are those of `pipeline("token-classification")` when it is
called with the values of `PipelineCall`. So the model is trained and scored as it will be used.
"""

import bisect
import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from fedtrain.errors import ContractError
from fedtrain.recipes.token_classification.entities import Entity


@dataclass(frozen=True, slots=True, kw_only=True)
class PipelineCall:
    """The arguments with which Transformers' pipeline finds the entities that the recipe scores.

    Args:
        aggregation_strategy: With `first`, a word has the class of its first token. The pipeline
            knows words only for WordPiece, and would otherwise join a word to the comma after it,
            so other tokenizers get `simple`, with which each token has a class of its own.
        stride: The number of tokens that two windows share.
        model_max_length: The number of tokens in a window, special ones included.
    """

    aggregation_strategy: Literal["first", "simple"]
    stride: int
    model_max_length: int


def choose_call(tokenizer: Any, max_length: int) -> PipelineCall:
    """Raises ContractError (BadRecipe) if a window has no room for text."""
    if max_length - tokenizer.num_special_tokens_to_add() <= max_length // 4:
        raise ContractError(
            "BadRecipe", f"recipe.maxLength: {max_length} is too short; use e.g. 512"
        )
    knows_words = getattr(tokenizer.backend_tokenizer.model, "continuing_subword_prefix", None)
    return PipelineCall(
        aggregation_strategy="first" if knows_words else "simple",
        stride=max_length // 4,
        model_max_length=max_length,
    )


class Word(NamedTuple):
    """What gets one class: a word or a single token, depending on the aggregation strategy.

    `start` and `end` count only characters that are not white space, because some tokenizers
    make the space before a word a part of it. `raw_start` and `raw_end` count all characters.
    """

    token: int  # the index in the window of the token whose class counts
    start: int
    end: int
    raw_start: int
    raw_end: int


class WordClass(NamedTuple):
    """One of the model's outputs: O if `kind` is None, and otherwise B- or I- of that kind."""

    kind: int | None
    begins: bool = False


@dataclass(frozen=True, slots=True)
class Window:
    ids: list[int]
    words: list[Word]


def count_visible(text: str) -> list[int]:
    """For each position in `text`, the number of characters before it that are not white space."""
    return list(itertools.accumulate((not one.isspace() for one in text), initial=0))


def split_text(
    text: str, visible: Sequence[int], tokenizer: Any, call: PipelineCall
) -> list[Window]:
    """Return the windows of a text; `visible` is its `count_visible`."""
    found = tokenizer(
        text,
        truncation=True,
        max_length=call.model_max_length,
        stride=call.stride,
        return_overflowing_tokens=True,
    )
    by_word, unknown = call.aggregation_strategy == "first", tokenizer.unk_token_id
    windows = []
    for encoding in found.encodings:
        words: list[Word] = []
        tokens = zip(
            encoding.ids,
            encoding.tokens,
            encoding.offsets,
            encoding.special_tokens_mask,
            strict=True,
        )
        for index, (number, token, (start, end), is_special) in enumerate(tokens):
            if is_special:
                continue
            # This is the pipeline's test for a token that continues a word, such as ##itis.
            if by_word and words and len(token) != end - start and number != unknown:
                words[-1] = words[-1]._replace(end=visible[end], raw_end=end)
            else:
                words.append(Word(index, visible[start], visible[end], start, end))
        windows.append(Window(encoding.ids, words))
    return windows


def tag_words(words: Sequence[Word], entities: Sequence[Entity]) -> list[WordClass]:
    """Give each word the class of the first entity that it overlaps.

    `entities` are in order, and count characters as words do.
    """
    tags: list[WordClass] = []
    previous = None
    for word in words:
        index = bisect.bisect_right(entities, word.start, key=lambda entity: entity.end)
        entity = entities[index] if index < len(entities) else None
        if entity is None or word.end <= entity.start:
            tags.append(WordClass(None))
            continue
        # Several tokens can share the first character, and a window can start inside an entity.
        tags.append(WordClass(entity.kind, entity != previous and word.start <= entity.start))
        previous = entity
    return tags


def has_split_word(windows: Sequence[Window], entities: Sequence[Entity]) -> bool:
    """Whether an entity begins or ends inside a word, so that no prediction can equal it."""
    starts = {word.start for window in windows for word in window.words}
    ends = {word.end for window in windows for word in window.words}
    return any(entity.start not in starts or entity.end not in ends for entity in entities)
