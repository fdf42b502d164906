"""What a record asks a model to generate, which the token cache keeps in the record's `extra`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from fedtrain.recipes.data import IGNORED, Row
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.sft.examples import Example
from fedtrain.recipes.sft.messages import Turn


@dataclass(frozen=True, slots=True)
class Question:
    """A prompt's tokens, and its answer as the file has it, since tokens can lose text."""

    prompt: Sequence[int]
    expected: str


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


def pack_extra(question: Question | None, *, was_cut: bool) -> list[int]:
    if question is None:
        return [1] if was_cut else []
    return [was_cut, len(question.prompt), *question.prompt, *map(ord, question.expected)]


def is_cut(record: Mapping[str, Any]) -> bool:
    return "extra" in record and bool(record["extra"][0])


def has_question(record: Mapping[str, Any]) -> bool:
    return len(record.get("extra", ())) > 1


def read_question(record: Mapping[str, Any]) -> Question:
    _, length, *values = record["extra"]
    return Question(values[:length], "".join(map(chr, values[length:])))
