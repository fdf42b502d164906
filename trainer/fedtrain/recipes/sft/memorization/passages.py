"""Words the worst passages for the owner of the records, who alone gets to read them."""

import functools
import itertools
import textwrap
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence

import numpy as np

from fedtrain.contract import Memorization
from fedtrain.participant.sample_answers import format_fields
from fedtrain.recipes.data import Split
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.places import read_places
from fedtrain.recipes.sft.memorization.shared_text import FEWEST_RECORDS, RUN_TOKENS, hash_runs
from fedtrain.recipes.sft.memorization.statistics import Comparison, Passage

_MOST_COUNTED, _MOST_UNCOUNTED, _MOST_SHARED = 500, 20, 10
"""Each kind of passage has places of its own, so that long ones leave room for short secrets."""
_MOST_PLACES, _TOKENS_BEFORE = 20, 24
_EDGE_TOKENS = 5
"""The ends of shared text are quoted, because they may be a number's label and first digits."""

Decode = Callable[[list[int]], str]


def describe_result(found: Memorization, total: int, left_out: int) -> Iterator[str]:
    """The first lines of the owner's file. `left_out` sampled records were not trained on yet."""
    for paragraph in found.explain(total):
        yield from _wrap(paragraph)
    if left_out:
        yield from _wrap(
            "Apart from duplicated ones, a round checks only records that have already been "
            f"trained on, so this one leaves out {left_out:,} of the sample. An early model may "
            "have a lower count for that reason alone."
        )


def describe_passages(
    records: Mapping[int, Comparison],
    limit: float,
    split: Split,
    tokenizer: Tokenizer,
    *,
    has_separate_answers: bool,
) -> Iterator[str]:
    """The rest of the owner's file. `records` are some of `split`, by their index."""
    decode = functools.partial(tokenizer.decode, skip_special_tokens=True)
    column = "labels" if has_separate_answers else "input_ids"
    worst = sorted(records, key=lambda index: (-records[index].best, index))
    places = read_places(split.stems, set(worst))
    shown: dict[str, list[dict[str, str]]] = {}  # by the text of the passage
    room = {"counts": _MOST_COUNTED, "does not count": _MOST_UNCOUNTED}
    shared: Counter[tuple[int, ...]] = Counter()
    for index in worst:
        rows = [row[column] for row in split_record(split.records[index])]
        passages = records[index].passages
        for passage in passages:
            pieces = _split_passage(rows[passage.row], passage)
            shared.update(tuple(piece) for piece, is_shared in pieces if is_shared)
        counted = [one for one in passages if one.bits > limit]
        verdict = "counts" if counted else "does not count"
        for passage in counted or passages[:1]:
            ids = rows[passage.row]
            text = _quote_passage(ids, passage, decode)
            if all(passage.is_shared) or not text.strip():
                continue
            # One passage of many records must not push the others out.
            if text not in shown:
                if not room[verdict]:
                    continue
                room[verdict] -= 1
            before = ids[max(0, passage.start - _TOKENS_BEFORE) : passage.start]
            fields = {
                "record": f"{places[index]}: {passage.bits:.0f} bits, {verdict}",
                "after": " ".join(decode(before).split()),
                "repeats": text,
            }
            shown.setdefault(text, []).append(fields)

    if shown:
        yield from _wrap(
            "The worst passages follow. One counts if it surprises the base model by more than "
            f"{limit:.0f} bits, which is well above any passage of a test record. Read the others "
            "too, because a name or a short number has fewer bits."
        )
    for first, *others in shown.values():
        if others:
            first["also in"] = _list_places(others)
        yield from (*format_fields(first), "")
    if shared:
        yield from _describe_shared(shared, decode)


def _split_passage(ids: Sequence[int], passage: Passage) -> Iterator[tuple[list[int], bool]]:
    """The pieces of a passage of the row `ids`, and whether each is at least one shared run."""
    start = passage.start
    for is_shared, marks in itertools.groupby(passage.is_shared):
        length = len(list(marks))
        yield list(ids[start : start + length]), is_shared and length >= RUN_TOKENS
        start += length


def _quote_passage(ids: Sequence[int], passage: Passage, decode: Decode) -> str:
    """The text of a passage, without the middle of any shared text."""
    parts: list[list[int]] = [[]]
    for piece, is_shared in _split_passage(ids, passage):
        if is_shared:
            parts[-1] += piece[:_EDGE_TOKENS]
            parts.append(piece[-_EDGE_TOKENS:])
        else:
            parts[-1] += piece
    return " [...] ".join(map(decode, parts))


def _describe_shared(pieces: Counter[tuple[int, ...]], decode: Decode) -> Iterator[str]:
    """Quote shared text once, because only the owner can tell a template from a copied note."""
    yield from _wrap(
        f"The model also repeats text that at least {FEWEST_RECORDS} test records share, such as "
        "the following. It adds no bits, and is shortened with [...] in a passage. If it is about "
        "a person, the count is too low, so keep each person's records either in the training "
        "files or in the test files."
    )
    texts: list[str] = []
    quoted: set[int] = set()
    for piece, _ in pieces.most_common():
        runs = set(hash_runs(np.array(piece)).tolist())
        is_mostly_new = 2 * len(runs - quoted) > len(runs)
        if is_mostly_new and len(texts) < _MOST_SHARED:
            texts.append(decode(list(piece)))
            quoted |= runs
    for text in texts:
        yield from (*format_fields({"shared": text}), "")


def _wrap(paragraph: str) -> list[str]:
    return [*textwrap.wrap(paragraph, 100), ""]


def _list_places(passages: Sequence[Mapping[str, str]]) -> str:
    lines = [passage["record"] for passage in passages[:_MOST_PLACES]]
    if more := len(passages) - len(lines):
        lines.append(f"and {more} more")
    return "\n".join(lines)
