"""Chooses the `maxNewTokens` of a new manifest from the tokens of its training answers."""

import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedtrain.contract import splitting
from fedtrain.recipes.data import IGNORED, TokenDataset
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.data.reader import Content
from fedtrain.recipes.data.remedies import mark_warning
from fedtrain.recipes.splitting.readers import ContentReader

_BATCH = 1000
_SPARE_TOKENS = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Longest:
    """The most tokens before an answer, and in one."""

    prompt: int
    answer: int


def measure_records(records: TokenDataset) -> Longest:
    """With all that the chat template adds, such as the markup of thoughts and tool calls."""
    prompt = answer = 0
    for at in range(len(records)):
        for row in split_record(records[at]):
            start = 0
            for is_learned, run in itertools.groupby(row["labels"], lambda one: one != IGNORED):
                length = len(list(run))
                if is_learned:
                    prompt = max(prompt, start)
                    answer = max(answer, length)
                start += length
    return Longest(prompt=prompt, answer=answer)


def measure_answers(reader: ContentReader, folder: Path, tokenizer: Any) -> int:
    """The most tokens in the text of any training answer. A sample could miss it, and so could a
    choice by bytes, because a digit or a rare script takes a token for each byte."""
    most = 0
    for answers in itertools.batched(_read_answers(reader, folder), _BATCH, strict=False):
        encoded = tokenizer(list(answers), add_special_tokens=False, verbose=False)
        most = max(most, *map(len, encoded["input_ids"]))
    return most


def _read_answers(reader: ContentReader, folder: Path) -> Iterator[str]:
    for path in sorted(folder.glob(f"{splitting.DATA_FOLDER}/*/{splitting.TRAIN_FILE}")):
        for record in reader.list_records(path, []):
            if isinstance(content := reader.try_read(record), Content):
                yield content.answer


def choose_limit(longest: Longest, context: int, *, is_separate: bool) -> int:
    """The longest answer and a quarter, since new ones may be longer, if the model has the room.

    Args:
        context: The most tokens that the model reads.
        is_separate: Whether prompts have an encoder. Otherwise they are shortened to make room for
            the answer, but by no more than half of a record's tokens.
    """
    length = min(context, splitting.LONGEST)
    room = length if is_separate else max(length - longest.prompt, length // 2)
    return min(longest.answer * 5 // 4 + _SPARE_TOKENS, room)


def warn_of_cut(longest: Longest, limit: int | None) -> Iterator[str]:
    if limit is not None and limit < longest.answer:
        yield mark_warning(
            f"the longest answer has {longest.answer:,} tokens, but maxNewTokens is only "
            f"{limit:,}, for lack of room; shorten such answers, or raise maxNewTokens and "
            "maxLength if the model allows"
        )
