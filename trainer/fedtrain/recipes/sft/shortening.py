"""Makes room for a conversation's answers by leaving out the middle of its prompts.

The middle goes because an instruction usually comes before or after the text that it is about. Only
the record itself decides what it loses, as a privacy budget requires.
"""

import bisect
from collections.abc import Callable
from dataclasses import replace

from fedtrain.recipes.data import IGNORED, Row
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.sft.turns import Example, Turn

GAP = " ... "
_KEPT_SHARE = 0.25
"""Of `max_length`, because an answer without its prompt would teach the model to invent it."""


def shorten_prompts(
    example: Example,
    tokenizer: Tokenizer,
    encode: Callable[[Example], tuple[list[Row], bool]],
    max_length: int,
) -> Example:
    """Return `example` with the longest user messages that cost none of its answers' tokens.

    Args:
        encode: Returns the sequences of an example, and whether it was cut at `max_length`.
    """

    def measure(candidate: Example) -> tuple[bool, int]:
        """Whether it fits, and how many tokens the model learns."""
        try:
            rows, was_cut = encode(candidate)
        except UnusableRecord:  # If no shorter form is usable, the caller gets this error too.
            return False, 0
        return not was_cut, sum(label != IGNORED for row in rows for label in row.labels)

    if isinstance(example, str) or (whole := measure(example))[0]:
        return example
    options = {"add_special_tokens": False, "return_offsets_mapping": True, "verbose": False}
    spans: list[list[tuple[int, int]]] = [
        tokenizer(turn.content, **options)["offset_mapping"] if turn.role == "user" else []
        for turn in example
    ]

    def keep(tokens: int) -> Example:
        return tuple(_cut_middle(*pair, tokens) for pair in zip(example, spans, strict=True))

    fewest = max(2, int(_KEPT_SHARE * max_length) // max(1, sum(map(bool, spans))))
    if (best := measure(keep(fewest))) <= whole:
        return example
    longer = range(fewest + 1, max_length)
    return keep(fewest + bisect.bisect_left(longer, True, key=lambda n: measure(keep(n)) < best))


def _cut_middle(turn: Turn, spans: list[tuple[int, int]], tokens: int) -> Turn:
    """Cuts the text itself, since decoding tokens could change it or split a character."""
    if len(spans) <= tokens:
        return turn
    start, end = spans[tokens - tokens // 2][0], spans[-(tokens // 2)][0]
    return replace(turn, content=turn.content[:start].rstrip() + GAP + turn.content[end:].lstrip())
