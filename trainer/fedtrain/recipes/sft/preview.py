"""Shows a record as the model sees it, without torch, so that `fedtrain init` can do that too."""

import itertools
from collections.abc import Iterator, Mapping
from typing import Any

from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.data.encoding import Tokenizer


def show_record(
    tokenizer: Tokenizer, record: Mapping[str, Any], *, is_separate: bool
) -> Iterator[str]:
    """See `Recipe.preview`. `is_separate` says that an encoder reads the prompt."""
    yield "The first record as the model sees it, which learns [[this part]]:"
    if is_separate:
        yield tokenizer.decode(record["input_ids"])
        yield f"[[{tokenizer.decode(record['labels'])}]]"
        return
    for row in split_record(record):
        tokens, text = zip(row["input_ids"], row["labels"], strict=True), ""
        for is_learned, run in itertools.groupby(tokens, key=lambda pair: pair[1] != IGNORED):
            part = tokenizer.decode([label if is_learned else n for n, label in run])
            text += f"[[{part}]]" if is_learned else part
        yield text
