"""What a record asks a model to generate, where its tool calls are, and the text of a reply.

The token cache keeps both in the record's `extra`: whether the record was cut, the number of calls,
three numbers for each call, and then any question.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from fedtrain.recipes.data import IGNORED, Row
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.images import Image
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.sft.calls import CallSpan
from fedtrain.recipes.sft.template import Frame
from fedtrain.recipes.sft.turns import Example, Turn


@dataclass(frozen=True, slots=True)
class Question:
    """A prompt's tokens, and its answer as the file has it, since tokens can lose text."""

    prompt: Sequence[int]
    expected: str


class Prompt(NamedTuple):
    """What is given to the model. Its tokens stand for the first of `images`, or for all."""

    ids: tuple[int, ...]
    images: tuple[Image, ...]


def find_question(
    example: Example,
    encode_prompt: Callable[[Example], list[int]],
    write_expected: Callable[[tuple[Turn, ...]], str],
) -> Question | None:
    """Ask for the last answer whose prompt fits, or for nothing in a plain text.

    Args:
        encode_prompt: Returns the prompt of a conversation that has one learned answer.
        write_expected: Returns that answer's text.
    """
    if isinstance(example, str):
        return None
    answers = [at for at, turn in enumerate(example) if turn.learned and at]
    for at in reversed(answers):
        own = (*(replace(turn, learned=False) for turn in example[:at]), example[at])
        try:
            return Question(encode_prompt(own), write_expected(own))
        except UnusableRecord:  # The record was cut before this answer.
            continue
    return None


def extract_prompt(rows: Sequence[Row]) -> list[int]:
    """The tokens before the only learned answer of a conversation."""
    (row,) = rows
    # An encoder-decoder model ignores no label, because its ids are only the prompt.
    length = sum(label == IGNORED for label in row.labels) or len(row.ids)
    return list(row.ids[:length])


def pack_extra(
    question: Question | None, calls: Sequence[CallSpan] = (), *, was_cut: bool
) -> list[int]:
    extra = [int(was_cut), len(calls), *(number for span in calls for number in span)]
    if question is None:
        return extra if any(extra) else []
    return [*extra, len(question.prompt), *question.prompt, *map(ord, question.expected)]


def is_cut(record: Mapping[str, Any]) -> bool:
    return "extra" in record and bool(record["extra"][0])


def has_question(record: Mapping[str, Any]) -> bool:
    return "extra" in record and len(record["extra"]) > _find_end_of_calls(record)


def read_calls(record: Mapping[str, Any]) -> list[CallSpan]:
    if "extra" not in record:
        return []
    starts = range(2, _find_end_of_calls(record), 3)
    return [CallSpan(*record["extra"][at : at + 3]) for at in starts]


def _find_end_of_calls(record: Mapping[str, Any]) -> int:
    return 2 + 3 * int(record["extra"][1])


def read_question(record: Mapping[str, Any]) -> Question:
    length, *values = record["extra"][_find_end_of_calls(record) :]
    return Question(values[:length], "".join(map(chr, values[length:])))


def read_prompt(record: Mapping[str, Any]) -> Prompt:
    return Prompt(tuple(read_question(record).prompt), tuple(record.get("images", ())))


class ReplyDecoder:
    """Leaves out special tokens, and what the template or a thought puts before the reply."""

    def __init__(self, tokenizer: Tokenizer, frame: Frame) -> None:
        self._tokenizer, self._frame = tokenizer, frame
        self._skipped = {
            number
            for number, token in tokenizer.added_tokens_decoder.items()
            if token.special and not frame.is_marker(token.content)
        }

    def decode(self, ids: Sequence[int]) -> str:
        text = self._tokenizer.decode([n for n in ids if n not in self._skipped])
        lead = self._frame.lead
        if lead.strip() and lead in text:  # gpt-oss reasons in a channel before that of the reply.
            text = text[text.index(lead) :]
        return self._frame.find_reply(text, is_generated=True).strip()
