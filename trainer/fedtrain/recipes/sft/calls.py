"""Finds the tokens of a record's tool calls, and counts the calls that a model gets right."""

import itertools
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from fedtrain.recipes.data.record_types import UnusableRecord, try_record
from fedtrain.recipes.sft.tokens import Answer, ChatTokenizer
from fedtrain.recipes.sft.turns import Turn


class CallSpan(NamedTuple):
    """The tokens from `start` up to `end` among those that are learned in a record's `row`."""

    row: int
    start: int
    end: int


_CUT = CallSpan(0, 0, 0)
"""Stands for a call that does not end within the longest sequence, and so is never right."""


def locate_calls(
    chat: ChatTokenizer, turns: Sequence[Turn], answers: Sequence[Answer]
) -> list[CallSpan]:
    """A span for each learned call in `turns`, whose `answers` are from `ChatTokenizer.encode`."""
    spans = []
    for answer in answers:
        if turns[answer.turn].calls:
            bounds = _find_bounds(chat, turns[: answer.turn + 1], answer)
            for start, end in itertools.pairwise(bounds):
                span = CallSpan(answer.row, answer.start + start, answer.start + end)
                spans.append(span if end <= answer.room else _CUT)
    total = sum(len(turn.calls) for turn in turns[1:] if turn.learned)
    return spans + [_CUT] * (total - len(spans))


def _find_bounds(chat: ChatTokenizer, turns: Sequence[Turn], answer: Answer) -> Iterator[int]:
    """The token of the answer at which each call begins, and the one after the last call.

    Only the template knows how a call looks. A call begins where the answer departs from one that
    has only the calls before it, and the last call includes the stop token unless text follows.
    """
    *before, turn = turns
    text, said = answer.text, turn.content.strip()

    def count_tokens(characters: int) -> int:
        ids, _ = chat.tokenize_answer(text[:characters])
        return _count_common(ids, answer.ids)

    # The text may name the tool, and an argument may repeat the text.
    has_text = bool(said) and said in text
    is_said_first = has_text and text.index(said) <= text.find(turn.calls[0].name)
    position = 0
    for count, call in enumerate(turn.calls):
        shorter = [*before, replace(turn, calls=turn.calls[:count])]
        written = try_record(chat.write_answer, shorter, answer.prompt)
        if isinstance(written, UnusableRecord):
            position = max(position, text.find(call.name, position + 1))
        else:
            position = max(position, _count_common(written[0], text))
        # Some templates mark the text before a call otherwise than a final answer.
        if not count and is_said_first:
            position = max(position, text.index(said) + len(said))
        yield count_tokens(position)
    is_followed = has_text and not is_said_first
    yield count_tokens(text.rindex(said)) if is_followed else len(answer.ids) + 1


def _count_common(one: Sequence[object], other: Sequence[object]) -> int:
    """The length of the common prefix."""
    differences = (at for at, (a, b) in enumerate(zip(one, other, strict=False)) if a != b)
    return next(differences, min(len(one), len(other)))


def count_right(spans: Sequence[CallSpan], wrong: Sequence[Collection[int]]) -> int:
    """`wrong` has for each row the learned tokens that are not the model's likeliest ones."""
    return sum(
        start < end and not any(start <= at < end for at in wrong[row]) for row, start, end in spans
    )
